"""What hardware executes, and sends to every worker.

program.py     `Program`: one algorithm on one problem, with a budget
feedback.py    the evaluations that steer a run
attendance.py  when each worker is present
in_flight.py   the samples that native kernels have processed but not counted yet
warm_up.py     the one-time work of a process before the clock starts
"""
