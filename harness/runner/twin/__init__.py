"""Before a run on a twin of this machine, times the run's own step on real cores.

measuring.py   decides which steps are timed, and which are taken from a record
timing.py      times steps on both clocks, and finds the factors between them
rounds.py      decides whether the timings agree, and which of them count
"""
