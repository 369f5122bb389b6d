"""Simulates one rank for each set of symmetric ranks, for `hardware.collapse=auto`.

symmetry.py  finds the ranks that do the same work
links.py     times a collective together with those of its sibling groups
quotient.py  shrinks their plans, so that one transfer stands for all symmetric ones
"""
