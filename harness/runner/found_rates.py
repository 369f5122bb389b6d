"""The result of a run's search for its learning rates."""

from dataclasses import dataclass
from typing import Literal

SEARCHED = "searched"  # the entry of a manifest that has the fields of `FoundRates`

# Who gives a run its rate: the user, a built-in problem or algorithm, or trials. A guess suits nothing in particular.
RateSource = Literal["user", "problem", "search", "guess"]


@dataclass(frozen=True)
class FoundRates:
    """The learning rates of a run and its baseline, with the batches and the budgets that go with them.

    Args:
        epochs, baseline_epochs: the budgets that replace a default one; None if the run's budget stays.
        is_brief: whether only a few short trials ran.
        batch_size, baseline_batch_size: the batches that replace a default one; None if the run's batch stays.
        ends_at_target: whether the run ends soon after its taken target, since nobody has given it a budget.
    """

    rate: float
    baseline_rate: float
    epochs: float | None = None
    baseline_epochs: float | None = None
    is_brief: bool = False
    batch_size: int | None = None
    baseline_batch_size: int | None = None
    ends_at_target: bool = False
