"""Finds the cores and the memory of this machine, and pins workers and their data to them."""
