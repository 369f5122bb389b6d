"""Says which parts of a simulated time were measured, and which are guesses."""

from collections.abc import Mapping
from typing import Any

from harness.terminal.numbers import seconds

_LISTED = 3  # the most operators that a line names


def describe_own_step(summary: Mapping[str, Any]) -> str:
    """Return what a twin has measured before its run.

    >>> describe_own_step({"measured/step_s": 0.0031, "measured/cores": 2, "measured/compute_factor": 1.12})
    "a step without communication takes 3.1 ms on 2 real cores at once, 1.12 times the operators' prices"
    """
    if "measured/step_s" not in summary:
        return ""
    count = summary["measured/cores"]
    cores = f"{count} real cores at once" if count > 1 else "one real core"
    step = seconds(summary["measured/step_s"], {"time/clock": "wall"})
    prices = f"{summary['measured/compute_factor']:.2f} times the operators' prices"
    return f"a step without communication takes {step} on {cores}, {prices}"


def describe_unpriced_operators(summary: Mapping[str, Any]) -> str:
    """Return a sentence that names the operators whose price is unknown; "" if there is none.

    >>> describe_unpriced_operators({"sim/unpriced_operators": {"unique_dim": 12}})
    'these operators have no price, and are timed only by their bytes, which may be far too fast: unique_dim'
    """
    names = list(summary.get("sim/unpriced_operators", ()))
    others = f" and {len(names) - _LISTED} more" if names[_LISTED:] else ""
    rule = "these operators have no price, and are timed only by their bytes, which may be far too fast"
    return f"{rule}: {', '.join(names[:_LISTED])}{others}" if names else ""


def describe_missing_tests(summary: Mapping[str, Any]) -> str:
    """Return a sentence that asks for the runs of nccl-tests that a prediction lacks; "" if it lacks none."""
    tests = ", ".join(summary.get("measured/missing_tests", ()))
    return f"measured.collectives does not cover all exchanges, so some times are guesses: run {tests}" if tests else ""
