"""Talks to Slurm for `sweeps/on_slurm.py` and `tune/cluster.py`, with the settings of `hydra/launcher=submitit_slurm`.

states.py       asks about jobs, and cancels them
resources.py    fits the launcher's nodes and GPUs to one job
submitting.py   submits functions through submitit
calls.py        calls functions in jobs, and returns their results
"""
