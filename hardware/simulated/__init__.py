"""A model of a machine or cluster: real values in virtual time. `machine.py` is the `Hardware`.

execution/      the ranks of one run, and their state
engine/         lets ranks take turns, and advances virtual time
torch_backend/  the `torch.distributed` backend, and everything else that uses torch's internals
communication/  matches the ranks' collectives, sends and receives
network/        the time of transfers
costs/          the time of operators
devices/        a rank's core or GPU, with its streams and its memory
shared_memory/  the time of updates to a model that cores share
prediction/     the time and memory of a step with fake tensors
"""
