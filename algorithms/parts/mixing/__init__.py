"""Graphs of workers that average with each other, and the weights of these averages."""
