"""A problem's recipe: its best sequential training, and how that follows the global batch B.

    learning rate  ~  (1 + critical_batch / B) ^ -exponent
    epochs         ~   1 + B / critical_batch

These are equations 2.6 and 2.11 of McCandlish, Kaplan and Amodei (arXiv:1812.06162), with the exponent of their
appendix A.2. Small batches follow the linear scaling rule. Beyond the critical batch, the rate grows no further.
Asynchronous workers divide the rate among them.

Real rates often stop growing earlier than that, at the limit of stability. So a recipe that `twinclock tune --recipe`
has measured lists its best rates. Between two of their batches the rate follows a power law, and beyond the last one it
stays the same. Such rates have no margin, so the recipe also says how far to lower them for stale and local steps.
"""

from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np

from harness.errors import require
from harness.rules import Component, Count, NonNegative, Positive, optional


@dataclass(frozen=True)
class Recipe(Component):
    """How a problem trains best on one worker, and with larger global batches.

    Args:
        optimizer: an option of `algorithm/optimizer`.
        learning_rate: the best rate of that optimizer.
        exponent: 1 if the rate is proportional to small batches, as for SGD; 0.5 for Adam.
        critical_batch: the global batch that needs twice the samples of very small batches.
        epochs: a budget in which most algorithms reach the target.
        optimizer_settings: settings that replace those of the optimizer's option; None for none.
        warmup_epochs: the epochs of linear learning rate warmup that go with the optimizer.
        largest_batch: many workers get smaller batches, so that the global batch is at most this; None for no limit.
        batch_size: the batch that `learning_rate` and `epochs` hold for; None for the problem's `minibatch_size`.
        tuned_rates: pairs of a global batch and its best rate, with rising batches; None to follow the formula.
        stale_share: each of W asynchronous workers gets `stale_share` / W of the rate; None for 1 / W ** exponent.
        highest_local_rate: workers that step on their own models get at most this rate, or the rate of their own batch
            if that is higher; None for no limit.
        untuned_epochs_factor: the factor of the budget for algorithms that do not take the steps of plain all-reduce.
    """

    is_sharp: ClassVar[bool] = False  # see `SharpRecipe`

    optimizer: str
    learning_rate: Positive
    exponent: NonNegative
    critical_batch: Positive
    epochs: Positive
    optimizer_settings: dict[str, Any] | None = optional(None)
    warmup_epochs: NonNegative = optional(0.0)
    largest_batch: Count | None = optional(None)
    batch_size: Count | None = optional(None)
    tuned_rates: list[list[Positive]] | None = optional(None)
    stale_share: Positive | None = optional(None)
    highest_local_rate: Positive | None = optional(None)
    untuned_epochs_factor: Positive = optional(1.0)

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.tuned_rates is not None:
            batches = [pair[0] for pair in self.tuned_rates if len(pair) == 2]
            is_table = 0 < len(batches) == len(self.tuned_rates) and batches == sorted(set(batches))
            rule = "must be pairs of a batch and a rate with rising batches, such as [[32,0.1],[128,0.3]]"
            require(is_table, "tuned_rates", rule, self.tuned_rates)

    def find_rate(self, batch: float, minibatch_size: int) -> float:
        """Return the learning rate of the recipe's optimizer for a global batch.

        >>> recipe = Recipe("sgd", 1.0, 1.0, 320, 1.0, tuned_rates=[[64, 1.0], [256, 2.83], [1024, 2.83]])
        >>> [round(recipe.find_rate(batch, 64), 2) for batch in (32, 128, 1024, 4096)]
        [0.55, 1.68, 2.83, 2.83]
        """
        if self.tuned_rates is None:
            return self.learning_rate * self.compare_steps(batch, self.batch_size or minibatch_size) ** self.exponent
        smallest_batch, its_rate = self.tuned_rates[0]
        if batch <= smallest_batch:
            return its_rate * self.compare_steps(batch, smallest_batch) ** self.exponent
        log_batches, log_rates = np.log(self.tuned_rates).T
        return float(np.exp(np.interp(np.log(batch), log_batches, log_rates)))

    def divide_rate(self, rate: float, updates: int) -> float:
        """Return the learning rate of each of several stale updates, which together replace one step at `rate`."""
        if self.stale_share is None:
            return rate / updates**self.exponent
        return rate * self.stale_share / updates

    def compare_steps(self, batch: float, other: float) -> float:
        """Return how many steps of the batch `other` do the work of one step of `batch`.

        >>> recipe = Recipe("sgd", 0.1, 1.0, 300, 1.0)
        >>> round(recipe.compare_steps(200, 100), 2), round(recipe.compare_steps(10**9, 100), 2)
        (1.6, 4.0)
        """
        if self.is_sharp:
            return min(batch, self.critical_batch) / min(other, self.critical_batch)
        if self.tuned_rates is not None:  # beyond the last tuned batch the rate stays the same, and so do the steps
            batch = min(batch, self.tuned_rates[-1][0])
            other = min(other, self.tuned_rates[-1][0])
        return (1 + self.critical_batch / other) / (1 + self.critical_batch / batch)


@dataclass(frozen=True)
class SharpRecipe(Recipe):
    """A recipe whose scaling is perfect up to the critical batch, and ends there (Shallue et al., arXiv:1811.03600).

    >>> [SharpRecipe("sgd", 0.1, 1.0, 300, 1.0).compare_steps(batch, 100) for batch in (200, 10**9)]
    [2.0, 3.0]
    """

    is_sharp: ClassVar[bool] = True
