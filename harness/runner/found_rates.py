"""The result of a run's search for its learning rates."""

from dataclasses import dataclass
from typing import Literal

SEARCHED = "searched"  # the entry of a manifest that has the fields of `FoundRates`

# Who gives a run its rate: the user, a built-in problem or algorithm, or trials. A guess suits nothing in particular.
RateSource = Literal["user", "problem", "search", "guess"]


@dataclass(frozen=True)
class FoundRates:
    """The learning rates of a run and its baseline, and the budgets that these rates need.

    Args:
        epochs, baseline_epochs: the budgets that replace a default one; None if the run's budget stays.
        is_brief: whether only a few short trials ran.
    """

    rate: float
    baseline_rate: float
    epochs: float | None = None
    baseline_epochs: float | None = None
    is_brief: bool = False
