"""Lets an algorithm mark the work inside a replica, as opposed to communication between replicas.

With `timed_as`, a small model trains and is charged the times of a large one: each piece of marked work takes as long
as in the large model, including its collectives (hardware/simulated/timed_as). Other runs ignore the marks.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import wraps
from typing import ParamSpec, TypeVar

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")
Watcher = Callable[[str], AbstractContextManager[object]]  # maps a marked function's name to a context


class _Thread(threading.local):
    watcher: Watcher | None = None
    outside: object = None  # what the watcher's context has yielded; if it is callable, it takes over `call_outside`


_thread = _Thread()


def inner_work(function: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
    """Mark a function whose calls all do the same work, such as `backward` or `step`. Marks inside it are ignored."""

    @wraps(function)
    def marked(*arguments: Arguments.args, **options: Arguments.kwargs) -> Result:
        if (watcher := _thread.watcher) is None:
            return function(*arguments, **options)
        with watcher(function.__name__) as outside, watched_by(None):
            _thread.outside = outside
            try:
                return function(*arguments, **options)
            finally:
                _thread.outside = None

    return marked


def call_outside(name: str, send: Callable[[], None]) -> None:
    """Call `send` from marked work, as communication between replicas.

    With `timed_as`, `send` is postponed until the large model's work would reach the call of this name. The small
    model's work is over by then. So each piece of work must use the same names with any model, and each name once.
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
