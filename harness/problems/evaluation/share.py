"""The part of an evaluation that the calling process does, if the workers of a run evaluate its model together."""

import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from itertools import chain, islice

import torch


@dataclass(frozen=True)
class EvaluationShare:
    """One process's share of the batches of `Problem.evaluate`. The default share is all batches.

    Args:
        batch_size: the largest batch that is known to fit on the device.
        rank, size: this process's index among the evaluating processes, and their number.
        summed: sums numbers over the evaluating processes. All of them must call it.
    """

    batch_size: int = sys.maxsize
    rank: int = 0
    size: int = 1
    summed: Callable[[Sequence[float]], Sequence[float]] = tuple  # a single process has nothing to add

    def of(self, batches: Iterable[tuple[torch.Tensor, ...]]) -> Iterator[tuple[torch.Tensor, ...]]:
        """Yield this process's batches, cut to its batch size. Samples lie along the first dimension."""
        return islice(chain.from_iterable(map(self._split_batch, batches)), self.rank, None, self.size)

    def _split_batch(self, batch: tuple[torch.Tensor, ...]) -> Iterator[tuple[torch.Tensor, ...]]:
        return zip(*(tensor.split(min(self.batch_size, len(tensor))) for tensor in batch), strict=True)

    @contextmanager
    def active(self) -> Iterator[None]:
        """Return a context in which `current_share` of this thread returns this share."""
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)


_current = ContextVar[EvaluationShare | None]("evaluation share", default=None)


def current_share() -> EvaluationShare:
    """Return the share of the calling thread."""
    return _current.get() or EvaluationShare()
