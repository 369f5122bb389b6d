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
"""
