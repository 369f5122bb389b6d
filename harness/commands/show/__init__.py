"""`twinclock show`: prints the summary of a run, or how far a run (`run_state.py`) or a sweep (`sweep.py`) is."""
