"""Speeds up the exit of a process that has imported torch, whose objects take Python over a second to destroy."""

import atexit
import gc
import io
from contextlib import suppress

_FILES = {io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom}


def end_quickly() -> None:
    """Skip the destruction of objects at exit. Exit handlers that are registered later still run first."""
    atexit.register(_leave_objects)


def flush_open_files() -> None:
    """Flush the files that are still open, for a process that exits without destroying its objects."""
    for file in [each for each in gc.get_objects() if type(each) in _FILES]:
        with suppress(OSError, ValueError):  # the file is closed, or its pipe is broken
            file.flush()


def _leave_objects() -> None:
    """Flush the files that are still open, and hide all objects from the garbage collector."""
    flush_open_files()
    gc.freeze()
