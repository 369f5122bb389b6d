"""Lets an algorithm mark the work inside a replica, as opposed to communication between replicas.

With `timed_as`, a small model trains and is charged the times of a large one: each piece of marked work takes as long
as in the large model, including its collectives (hardware/simulated/timed_as). Other runs ignore the marks.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import wraps

# The simulator runs each marked call inside the context that its watcher returns for the function's name. That context
# may yield a function `(name, send)`, which then handles the calls of `call_outside` during the marked call.
Watcher = Callable[[str], AbstractContextManager[object]]


class _ThreadWatcher(threading.local):
    watcher: Watcher | None = None
    outside: object = None  # during a marked call, what the watcher's context has yielded


_thread = _ThreadWatcher()


def inner_work[**Arguments, Result](function: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
    """Mark a function whose calls all do the same work, such as `backward` or `step`. Marks inside it are ignored."""

    @wraps(function)
    def marked(*arguments: Arguments.args, **options: Arguments.kwargs) -> Result:
        if (watcher := _thread.watcher) is None:
            return function(*arguments, **options)
        with watcher(function.__name__) as outside, watched_by(None):  # nested marked calls find no watcher
            _thread.outside = outside
            try:
                return function(*arguments, **options)
            finally:
                _thread.outside = None

    return marked


def call_outside(name: str, send: Callable[[], None]) -> None:
    """Call `send` from inside a marked function, and let it count as communication between replicas.

    With `timed_as`, the small model first finishes the marked function. `send` then runs at the time at which the large
    model made the call of this `name`. So a marked function must use the same names with any model, and each name once.
    """
    if callable(_thread.outside):
        _thread.outside(name, send)
    else:
        send()


@contextmanager
def watched_by(watcher: Watcher | None) -> Iterator[None]:
    """Run each marked function that this thread calls in the block inside the context that `watcher` returns."""
    before = _thread.watcher
    _thread.watcher = watcher
    try:
        yield
    finally:
        _thread.watcher = before
