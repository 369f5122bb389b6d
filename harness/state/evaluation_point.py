"""Lets optimizers put other weights into the model for a snapshot, as schedule-free ones do in `eval()`.

The weights of train mode are restored from a copy, so the number of observations does not change the training.
BatchNorm statistics stay those of train mode.
"""

import weakref
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from contextvars import ContextVar
from typing import Protocol


class Evaluated(Protocol):
    """An optimizer whose training weights differ from the weights to evaluate."""

    def evaluating(self) -> AbstractContextManager[None]:
        """Return a context in which the model has the weights to evaluate. They are restored exactly afterwards."""


_of_this_rank: ContextVar[weakref.WeakSet[Evaluated] | None] = ContextVar("evaluated optimizers", default=None)


class EvaluationPoint:
    """The optimizers of one rank whose weights to evaluate differ from their training weights."""

    def __init__(self) -> None:
        self._optimizers = weakref.WeakSet[Evaluated]()
        self._kept: list[Evaluated] = []

    @contextmanager
    def collecting(self) -> Iterator[None]:
        """Return a context in which `announce` registers this thread's optimizers with this object."""
        token = _of_this_rank.set(self._optimizers)
        try:
            yield
        finally:
            _of_this_rank.reset(token)

    @property
    def moves_weights(self) -> bool:
        """Whether the weights to evaluate differ from the rank's training weights."""
        return bool(self._optimizers)

    def keep(self) -> None:
        """Keep the present optimizers alive: the last snapshot may be taken after `train` has returned."""
        if self._optimizers:
            self._kept = list(self._optimizers)

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Return a context in which every registered optimizer has swapped in its weights to evaluate."""
        with ExitStack() as stack:
            for optimizer in self._optimizers:
                stack.enter_context(optimizer.evaluating())
            yield


def announce(optimizer: Evaluated) -> None:
    """Register an optimizer, so that the calling rank's snapshots use its weights to evaluate."""
    if (optimizers := _of_this_rank.get()) is not None:
        optimizers.add(optimizer)
