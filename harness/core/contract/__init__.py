"""What hardware provides for a worker. Read `place.py` first.

place.py         `Place`, the backend of one worker. Its base classes are in counters.py, memory.py, kernels.py,
                 coordination.py, timekeeping.py and reporting.py
observation.py   the snapshots and notes that a worker reports
monitor.py       receives them in the runner's process; sent_notes.py adds up the notes of bytes
clock.py         real or virtual time
host_memory.py   a GPU's access to shared tensors
rows.py          the rows that native kernels read
kernel_job.py    a loop over a kernel's chunks that runs without Python
loading.py       loader processes
interleaving.py  the decisions that timing has made, for a replay
deaths.py        the error that tells of dead ranks
"""
