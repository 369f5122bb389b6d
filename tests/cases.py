"""Chooses the cases of a cross product that CI runs."""

import pytest


def only(chosen, among):
    """Return all cases as parameters, marked `slow` unless they are among the chosen ones."""
    cases = list(among)
    assert all(case in cases for case in chosen), [case for case in chosen if case not in cases]
    return [slow_unless(case in chosen, *(case if isinstance(case, tuple) else (case,))) for case in cases]


def slow_unless(is_chosen, *values):
    return pytest.param(*values, marks=() if is_chosen else pytest.mark.slow)
