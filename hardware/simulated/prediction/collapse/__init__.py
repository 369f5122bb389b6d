"""Simulates one rank for each set of symmetric ranks, for `hardware.collapse=auto`.

symmetry.py  finds the ranks that do the same work
choice.py    decides whether the settings allow it
fabric.py    connects the simulated ranks, and refuses exchanges that would need the others
links.py     times a collective together with those of its sibling groups
quotient.py  shrinks their plans, so that one transfer stands for all symmetric ones
"""
