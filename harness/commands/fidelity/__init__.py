"""Measures how far off the simulator is on this machine: `python -m harness.fidelity` (see docs/guides/calibrate.md).

suites.py     the cases
measuring.py  runs them for real and on `hardware=sim_here`
errors.py     prints the errors
gpus/         with hardware=gpus: the values and times of real GPUs
"""
