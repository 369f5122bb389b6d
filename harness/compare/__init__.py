"""Compares runs: which was fastest, why, and whether the simulator was right."""
