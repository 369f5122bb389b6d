"""The means by which real workers are coordinated, slowed and stopped, whether they are threads or processes.

host_place.py     starts the run's clock once the set-up of all ranks has ended
counters.py       counts samples and updates
locks.py          has the locks of `Worker.lock`
pauses.py         stops workers and their clock while the runner evaluates
stragglers.py     slows a worker
faults.py         ends a worker at the time of a fault
signals.py        handles signals in the process that runs workers
interruptible.py  runs native code without delaying Ctrl-C
"""
