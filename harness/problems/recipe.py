"""A problem's recipe: its best sequential training, and how that follows the global batch B.

    learning rate  ~  (1 + critical_batch / B) ^ -exponent
    epochs         ~   1 + B / critical_batch

These are equations 2.6 and 2.11 of McCandlish, Kaplan and Amodei (arXiv:1812.06162), with the exponent of their
appendix A.2. Small batches follow the linear scaling rule. Beyond the critical batch, the rate grows no further.
Asynchronous workers divide the rate among them.
"""

from dataclasses import dataclass
from typing import Any, ClassVar

from harness.rules import Component, Count, NonNegative, Positive, optional


@dataclass(frozen=True)
class Recipe(Component):
    """How a problem trains best on one worker, with batches of its `minibatch_size`.

    Args:
        optimizer: an option of `algorithm/optimizer`.
        learning_rate: the best rate of that optimizer.
        exponent: 1 if the rate is proportional to small batches, as for SGD; 0.5 for Adam.
        critical_batch: the global batch that needs twice the samples of very small batches.
        epochs: a budget in which most algorithms reach the target.
        optimizer_settings: settings that replace those of the optimizer's option; None for none.
        warmup_epochs: the epochs of linear learning rate warmup that go with the optimizer.
        largest_batch: many workers get smaller batches, so that the global batch is at most this; None for no limit.
    """

    is_sharp: ClassVar[bool] = False

    optimizer: str
    learning_rate: Positive
    exponent: NonNegative
    critical_batch: Positive
    epochs: Positive
    optimizer_settings: dict[str, Any] | None = optional(None)
    warmup_epochs: NonNegative = optional(0.0)
    largest_batch: Count | None = optional(None)

    def compare_steps(self, batch: float, other: float) -> float:
        """Return how many steps of the batch `other` do the work of one step of `batch`.

        >>> recipe = Recipe("sgd", 0.1, 1.0, 300, 1.0)
        >>> round(recipe.compare_steps(200, 100), 2), round(recipe.compare_steps(10**9, 100), 2)
        (1.6, 4.0)
        """
        if self.is_sharp:
            return min(batch, self.critical_batch) / min(other, self.critical_batch)
        return (1 + self.critical_batch / other) / (1 + self.critical_batch / batch)


@dataclass(frozen=True)
class SharpRecipe(Recipe):
    """A recipe whose scaling is perfect up to the critical batch, and ends there (Shallue et al., arXiv:1811.03600).

    >>> [SharpRecipe("sgd", 0.1, 1.0, 300, 1.0).compare_steps(batch, 100) for batch in (200, 10**9)]
    [2.0, 3.0]
    """

    is_sharp: ClassVar[bool] = True
