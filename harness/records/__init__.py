"""Stores results: the files of a run, the index of all runs, runs on W&B, and this machine's calibration."""
