"""Continues runs: after a fault (`attempts.py`), or in a later command (`run_folder.py`)."""
