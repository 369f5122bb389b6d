"""Run ranks as processes: the launcher keeps the engine, the network and the devices, and each rank asks it.

    a rank's process                                 the launcher
    script, torch.distributed, SimulatedGroup        engine (SimPy), fabric, devices, store
    engine.py   clock, requests in batches   ─pipe─▸ proxy.py    the rank's baton thread, which carries requests out
    channel.py, device.py, store.py: stand-ins       processes.py  forks the ranks, and ends them
                                                     gate.py     holds ranks back while rank 0 may be a parent
    arena.py    tensors in shared memory    ◂──────▸ arena.py    the same tensors, which it adds up

All ranks are forked from one launcher that has imported torch, before it has any other thread. A rank keeps its own
clock and runs until it needs an answer: the end of an exchange, a key of the store, the end of a sleep. Until then its
requests collect in a batch. The launcher takes the batches in the order of virtual time, so that a run is the same
every time, while the processes compute side by side.
"""
