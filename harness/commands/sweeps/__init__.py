"""Sweeps: how `twinclock run -m` plans, runs, logs and resumes many runs from one command."""
