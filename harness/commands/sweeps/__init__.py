"""Sweeps: how `twinclock run -m` plans, runs, logs and resumes many runs from one command.

A *job* is one run of a sweep. `plan.py` makes a `SweepJob` for each combination of values, `sweep.py` hands the jobs to
a launcher of Hydra, `job.py` runs one, and `ending.py` prints the results.

Jobs may run in other processes or on other hosts, so the sweep's state lies in its folder. `sweep.json` has its command
and its numbered jobs, which a `SavedSweep` reads. The *journal*, `jobs.jsonl`, has an `EndedJob` for each job that has
ended, or that was submitted to Slurm. Each job's own folder has its record and its log.
"""
