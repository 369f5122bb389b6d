"""Measures the simulator's error on this machine: `twinclock fidelity` (see docs/guides/clusters.md).

suites.py     the cases
measuring.py  runs them for real and on `hardware=sim_here`
errors.py     prints the errors
gpus/         with hardware=gpus: the values and times of real GPUs
"""
