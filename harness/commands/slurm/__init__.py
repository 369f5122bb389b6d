"""Runs sweeps and tunings as jobs of Slurm, with the settings of `hydra/launcher=submitit_slurm`.

states.py       asks Slurm about jobs, and marks the lost ones in a sweep's journal
submitting.py   submits functions through submitit
sweep.py        submits all jobs of a sweep, and waits for them
tasks.py        what these jobs do on their nodes: a run, a calibration or a baseline
baselines.py    trains the baselines of runs in another job, and gives the runs their speedups
calls.py        calls functions in jobs and returns their results, for a tuning
"""
