"""Prices equal calls of an operator once. Compiled code recognises them, so that they bypass Python's dispatch."""
