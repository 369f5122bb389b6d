"""The number that a run returns to a sweeper that searches for the best settings, such as Optuna's."""

import difflib
import math
from numbers import Real

from harness.errors import UserError
from harness.records.metrics import Summary
from harness.settings.invocation import Invocation
from harness.target import BLEW_UP

DEFAULT = "target/time_s"
NEEDS_TARGET = (  # keys that exist only if the run and its baseline reached the target
    "target/time_s",
    "target/samples_per_s",
    "stat/epochs_to_target",
    "stat/steps_to_target",
    "stat/efficiency_ratio",
    "speedup/time_to_target",
)


def read_objective(summary: Summary, key: str) -> float:
    """Return a number of the run's summary, or the worst possible one if the run missed its target or blew up.

    Raises:
        UserError: if the summary has no such number; the message names similar ones.
    """
    is_lost = key in NEEDS_TARGET and summary.get("target/lost")  # earlier versions recorded a time for such a run
    if is_lost or (BLEW_UP in summary and not key.startswith(("train/", "eval/"))):
        return get_worst_objective()
    value = summary.get(key)
    if isinstance(value, Real) and math.isfinite(value):
        return float(value)
    if value is None and key in NEEDS_TARGET:
        if summary.get("target/reached") is False or Invocation.current().direction is None:
            return get_worst_objective()
        needs = "a baseline that reaches the target" if "target/reached" in summary else "a target.loss"
        raise UserError(f"objective={key} needs {needs}, and this run has none: set one, or use objective=train/loss")
    numbers = [name for name, each in summary.items() if isinstance(each, Real)]
    near = difflib.get_close_matches(key, numbers, n=3, cutoff=0.5) or sorted(numbers)
    what = "is not in the summary of this run" if value is None else "is no number"
    raise UserError(f"objective={key} {what}: use {', '.join(near)}")


def get_worst_objective() -> float:
    """Return the worst objective: infinity, or minus infinity for a sweeper that maximises."""
    return -math.inf if "maximize" in str(Invocation.current().direction) else math.inf
