"""Ends a process that has imported torch, without the second that Python takes to destroy its objects."""

import atexit
import gc
import io
import os
import sys
import threading
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, NoReturn

_FILES = {io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom}


def end_quickly() -> None:
    """Skip the destruction of objects at exit. Exit handlers that are registered later still run first."""
    atexit.register(_leave_objects)


def leave(status: int, at_once: bool = False) -> NoReturn:
    """Exit without waiting for threads that are in native code, such as a compiler.

    Args:
        at_once: also skip the exit handlers of libraries, which may wait for ranks that are gone.
    """
    if threading.active_count() == 1 and not at_once:
        sys.exit(status)
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(status)


def freeze_until_exit() -> None:
    """Hide all present objects from the garbage collector for the rest of this process."""
    gc.freeze()
    atexit.register(_unfreeze_for_leak_check)


@contextmanager
def run_new_exit_handlers() -> Iterator[None]:
    """After the last block of a forked process, run the exit handlers that the block has registered, and flush files.

    A process of `multiprocessing` would skip both, and so leave a user's temporary folders behind.
    """
    atexit._clear()  # the inherited handlers belong to the parent
    finalize: Any = weakref.finalize  # so do the inherited finalizers, which this class runs at exit
    for inherited in list(finalize._registry):
        inherited.atexit = False
    finalize._registered_with_atexit = False  # the next new finalizer registers the class's exit handler again
    end_quickly()
    yield
    atexit._run_exitfuncs()


def _leave_objects() -> None:
    """Flush the files that are still open, and hide all objects from the garbage collector."""
    for file in [tracked for tracked in gc.get_objects() if type(tracked) in _FILES]:
        with suppress(OSError, ValueError):  # the file is closed, or its pipe is broken
            file.flush()
    gc.freeze()
    _unfreeze_for_leak_check()


def _unfreeze_for_leak_check() -> None:
    """Let Python destroy all objects if an extension uses nanobind, as triton 3.9 does. It would list them as leaks."""
    if any(getattr(metaclass, "__module__", "") == "nanobind" for metaclass in type.__subclasses__(type)):
        gc.unfreeze()
