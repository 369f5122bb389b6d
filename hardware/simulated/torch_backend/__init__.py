"""A `torch.distributed` backend in virtual time, whose ranks are threads.

process_group.py  the methods that `torch.distributed` calls; every collective ends in `SimulatedGroup._meet`
named_group.py    the methods of a group that do not communicate
messages.py       the sends and receives of a group
arguments.py      refuses the arguments that torch refuses
untimed.py        the collectives inside `worker.off_the_clock()`
store.py          the store for the ranks' rendezvous
torch_world.py    gives each rank its own world of groups
torch_streams.py  leads torch's stream calls to the simulated devices
cuda_streams.py   keeps the ranks on one stream of a real GPU
torch_fakes.py    adapts torch to fake tensors
"""
