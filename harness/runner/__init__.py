"""Carries out one run, from its settings to its summary."""

from twinclock_imports.shared_names import claim as _claim

_claim("algorithms")  # otherwise a user's algorithms/base.py could be imported in place of ours
