"""Says which parts of a simulated time are guesses: operators without a price, and exchanges without a measurement."""

from collections.abc import Mapping
from typing import Any

_LISTED = 3  # the most operators that a line names


def describe_unpriced_operators(summary: Mapping[str, Any]) -> str:
    """Return a sentence that names the operators whose price is unknown; "" if there is none.

    >>> describe_unpriced_operators({"sim/unpriced_operators": {"unique_dim": 12}})
    'these operators have no price, and are timed only by their bytes, which may be far too fast: unique_dim'
    """
    names = [*summary.get("sim/unpriced_operators", ())]
    more = f" and {len(names) - _LISTED} more" if names[_LISTED:] else ""
    rule = "these operators have no price, and are timed only by their bytes, which may be far too fast"
    return f"{rule}: {', '.join(names[:_LISTED])}{more}" if names else ""


def describe_missing_tests(summary: Mapping[str, Any]) -> str:
    """Return a sentence that asks for the runs of nccl-tests that a prediction lacks; "" if it lacks none."""
    tests = ", ".join(summary.get("measured/missing_tests", ()))
    return f"measured.collectives does not cover all exchanges, so some times are guesses: run {tests}" if tests else ""
