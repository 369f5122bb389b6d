"""The options of `algorithm/combining`, which turn the updates u_1 ... u_n with weights p_i into one vector.

    mean          sum_i p_i u_i
    median        the median of each coordinate; for even n, the mean of the middle two
    trimmed_mean  the mean of each coordinate without its floor(beta n) lowest and as many highest values

The last two are those of Yin, Chen, Ramchandran and Bartlett (ICML 2018, Definitions 1 and 2). They ignore the weights,
since a faulty client could claim any. They count NaN as the highest value, and so tolerate it like any other outlier.
Under Gaussian noise the median has up to pi / 2 times the variance of the mean. A median of sparse messages, such as
those of `top_k`, is zero wherever most of them are.
"""

from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import Annotated, Any, ClassVar, override

import torch

from harness.rules import Component, Why, Within

SORTED_COLUMNS = 2**22  # the coordinates that are sorted at once; a sort takes three times the memory of its input


@dataclass(frozen=True)
class Combining(Component, ABC):
    """A rule that combines the updates of a step or a round into one vector.

    It may keep state in its attributes, such as its last result. Each rank of each run has a copy of the rule.

    >>> @dataclass(frozen=True)
    ... class Shortest(Combining):
    ...     def combine(self, updates, weights):
    ...         return updates[updates.norm(dim=1).argmin()]
    >>> Shortest().combine(torch.tensor([[3.0, 4.0], [1.0, 2.0]]), torch.tensor([0.5, 0.5]))
    tensor([1., 2.])
    """

    is_elementwise: ClassVar[bool] = False
    """Whether the rule treats each coordinate by itself and draws no random numbers, so that it may be given shards.

    Several servers and replicas of several workers need that. A subclass that overrides `combine` must set it again.
    """

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        nearest = next(base for base in cls.__mro__ if vars(base).keys() & {"combine", "is_elementwise"})
        if "is_elementwise" not in vars(nearest):  # `combine` was overridden after this attribute was last set
            cls.is_elementwise = False

    @abstractmethod
    def combine(self, updates: torch.Tensor, weights: torch.Tensor) -> torch.Tensor:
        """Return the vector that takes the place of the weighted mean, shape (parameters,).

        Draw random numbers from the global generators, as `torch.randn_like` does. During this call they follow from
        the run's seed and the number of calls, so all workers draw the same numbers, and so does a resumed run.
        Swapping the generators takes about 0.2 ms of a real run.

        Args:
            updates: gradients, or changes `old - new` of the weights, after any compression, shape (n, parameters).
                The rows are in the order of ranks or clients, and n may differ between calls, or be 1. They have
                at least float32, are on the worker's device, and may be overwritten. A complex number has two columns.
            weights: each update's weight in the mean, shape (n,). They add up to 1, and are equal except in
                `federated`, where they follow the clients' numbers of samples.
        """

    def check(self, num_updates: int) -> list[str]:
        """Return warnings to print before a run that combines this many updates at a time, at least two.

        Raises:
            UserError: if the rule cannot work with this number.
        """
        return []

    @property
    def is_mean(self) -> bool:
        """Whether this is `algorithm/combining=mean`, which algorithms compute as a sum without calling `combine`."""
        return type(self) is Mean


@dataclass(frozen=True)
class Mean(Combining):
    """Takes the weighted mean."""

    is_elementwise: ClassVar[bool] = True

    @override
    def combine(self, updates: torch.Tensor, weights: torch.Tensor) -> torch.Tensor:
        return weights @ updates


@dataclass(frozen=True)
class Median(Combining):
    """Takes the median of each coordinate, as NumPy defines it."""

    is_elementwise: ClassVar[bool] = True

    @override
    def combine(self, updates: torch.Tensor, weights: torch.Tensor) -> torch.Tensor:
        return _average_middle(updates, (len(updates) - 1) // 2)

    @override
    def check(self, num_updates: int) -> list[str]:
        if num_updates > 2:
            return []
        return ["algorithm/combining=median of 2 updates is their unweighted mean: it needs 3 to reject an outlier"]


@dataclass(frozen=True)
class TrimmedMean(Combining):
    """Takes the mean of each coordinate without its extremes, as SciPy's `trim_mean` does.

    Args:
        fraction: beta, the fraction of the updates that is dropped at each end. Their number is rounded down.
    """

    is_elementwise: ClassVar[bool] = True

    fraction: Annotated[float, Within(0, 0.5, "[)"), Why("it is dropped at both ends")]

    @override
    def combine(self, updates: torch.Tensor, weights: torch.Tensor) -> torch.Tensor:
        return _average_middle(updates, int(self.fraction * len(updates)))

    @override
    def check(self, num_updates: int) -> list[str]:
        if int(self.fraction * num_updates):
            return []
        drops = f"algorithm.combining.fraction={self.fraction:g} of {num_updates} updates drops none"
        return [f"{drops}, so the trimmed mean is their unweighted mean"]


def find_combining(algorithm: object) -> Combining:
    """Return the rule in an algorithm's field `combining`; the mean if it has none."""
    rule = getattr(algorithm, "combining", None)
    return rule if isinstance(rule, Combining) else Mean()


def _average_middle(updates: torch.Tensor, num_dropped: int) -> torch.Tensor:
    """Return the mean of each column without its `num_dropped` lowest and as many highest values."""
    means = []
    for columns in updates.split(SORTED_COLUMNS, dim=1):
        ordered = columns.sort(dim=0).values
        means.append(ordered[num_dropped : len(updates) - num_dropped].mean(dim=0))
    return torch.cat(means)
