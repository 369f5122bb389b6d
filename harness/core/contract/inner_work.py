"""Lets an algorithm mark the work of a replica, as opposed to what replicas do with each other.

With `timed_as`, marked work of a small model takes the time that the large model's takes, with all its collectives
(hardware/simulated/timed_as). Other runs ignore the marks.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import wraps
from typing import ParamSpec, TypeVar

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")
Watcher = Callable[[str], AbstractContextManager[object]]  # returns the context for marked work of a name


class _Thread(threading.local):
    watcher: Watcher | None = None


_thread = _Thread()


def inner_work(function: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
    """Mark a function whose calls all do the same work, such as `backward` or `step`. Marks inside it are ignored."""

    @wraps(function)
    def marked(*arguments: Arguments.args, **options: Arguments.kwargs) -> Result:
        if (watcher := _thread.watcher) is None:
            return function(*arguments, **options)
        with watcher(function.__name__), watched_by(None):
            return function(*arguments, **options)

    return marked


@contextmanager
def watched_by(watcher: Watcher | None) -> Iterator[None]:
    """Let the calling thread do its marked work in the watcher's contexts until this context ends."""
    before, _thread.watcher = _thread.watcher, watcher
    try:
        yield
    finally:
        _thread.watcher = before
