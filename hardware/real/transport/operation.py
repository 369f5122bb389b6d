"""The state of a collective or a message that has begun."""

import math
from collections.abc import Callable, Sequence


class Operation:
    """A pending or finished operation. It changes only under the lock of `ProgressEngine`.

    Attributes:
        is_done: whether it has ended, with or without an error.
        error: the reason why it has failed.
        timeout_s: how long it may wait for other ranks.
        deadline_s: the host time at which the present wait fails.
        num_waiters: the threads that wait for it.
        callbacks: are called under the lock when it ends, so they must not block.
    """

    is_done = False
    error: Exception | None = None
    timeout_s = math.inf
    deadline_s = math.inf
    num_waiters = 0
    callbacks: tuple[Callable[[], None], ...] = ()

    def list_awaited(self) -> Sequence[int]:
        """Return the ranks of the run without which the operation cannot go on."""
        return ()

    def finish(self, error: Exception | None = None) -> None:
        """End the operation, unless it has ended."""
        if self.is_done:
            return
        for callback in self.callbacks:
            callback()
        self.callbacks = ()
        self.error = error
        self.is_done = True
