"""The command `twinclock launch`: runs a user's own script for torchrun, simulated or for real, and records the run.

command.py         runs what the command line asks for, and ends with its exit status
arguments.py       reads the command line; torchrun_flags.py reads torchrun's part of it
setup.py           builds and checks the hardware of a run, and names the run
launch.py          executes one run, and writes its record and its W&B run
metrics.py         computes history and summary from what the ranks have recorded
summary.py         prints a run, and the scaling curve of several
"""
