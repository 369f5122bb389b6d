"""Simulated ranks take turns, and virtual time passes while they wait."""
