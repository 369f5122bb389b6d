"""Runs workers as pinned threads and processes of this machine, timed by the wall clock.

`machine.py`, `gpus.py`, `linked_hosts.py` and `torchrun.py` are the kinds of `Hardware`. `threads.py` runs workers as
threads. Each folder imports only from those listed before it:

cores/      finds this machine's cores and memory, and pins workers to them
timing/     the clocks of workers, and the records of their time
transport/  collectives and messages through shared memory
backend/    the `torch.distributed` backend, which records each operation
control/    counters, locks, pauses and faults
workers/    runs workers as processes
world/      runs workers on the ranks that a launcher has started

The hardware describes a run's workers in a `Crew`: their cores, devices and addresses. It never changes. Each rank then
gets a `Place`, the backend of its `Worker`, which has the rank's clock and its records. What the ranks share, such as
counters, locks and barriers, is kept in one of three ways:

    a rank is             its Place      the run is led by              shared state lies in
    a thread              ThreadPlace    `_ThreadedRun` in threads.py   that object
    a process of ours     ProcessPlace   `_Parent` in workers/          shared memory, and barriers in the parent
    a launcher's process  WorldPlace     `_Leader` on rank 0 in world/  a TCP store

A `Segment` is a block of shared memory. A `ManagerLine` is the connection over which a process reports to the leader of
its run. At its end, each rank hands in a `Ledger` with the times that it has recorded.
"""
