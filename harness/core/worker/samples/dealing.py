"""The base class of the ways to "deal" samples: to divide them into batches for the workers (rounds.py, claims.py)."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from harness.core.worker.samples.lockstep import Lockstep

IsDue = Callable[[float], bool]  # takes the epochs elapsed before a step; returns whether a checkpoint is due


class Span(NamedTuple):
    """One batch, as a range of positions in the worker's sample order.

    Args:
        elapsed_epochs: the epochs that all workers had sampled before the batch.
    """

    elapsed_epochs: float
    position: int
    size: int


@dataclass
class DealingCursor:
    """How far a worker has come in its samples. It is the only state of its own that a `Dealing` changes.

    Args:
        samples: where the next call of `deal` continues. `RoundDealing` counts the samples of all workers, and leaves 0
            here unless a checkpoint has stopped it. `Claims` counts the samples that this worker has claimed.
        last_round_end: the samples of all workers after the last finished round. An extended run continues there.
    """

    samples: int = 0
    last_round_end: int = 0


class Dealing(ABC):
    """One way to deal the samples of a run to its workers."""

    @abstractmethod
    def deal(self, num_samples: int, batch_size: int, is_due: IsDue) -> Iterator[Span]:
        """Yield this worker's batches until the budget is spent or `is_due`. The next call continues from there."""

    @abstractmethod
    def foresee(self, num_samples: int, batch_size: int, position: int, size: int) -> Iterator[tuple[int, int]]:
        """Yield the positions and sizes of the batches after the given one; nothing if they depend on timing."""

    @abstractmethod
    def find_size_weight(self, elapsed_epochs: float, batch_size: int) -> float:
        """Return the factor of the latest batch's gradient with `data.weights=size`; see `size_weights.py`."""

    @abstractmethod
    def keep_in_lockstep(self, lockstep: Lockstep) -> Dealing:
        """Return a `Dealing` of the same samples for the workers of one replica, which must step together."""
