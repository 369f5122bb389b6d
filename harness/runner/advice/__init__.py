"""Tells the user why a run was slow, and which commands to try next. `summary.py` collects the advice."""
