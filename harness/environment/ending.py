"""Shortens the end of a process that has imported torch, whose objects Python would take apart for over a second."""

import atexit
import gc
import io
from contextlib import suppress

_FILES = {io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom}


def end_quickly() -> None:
    """Let this process leave its objects to the system when it ends, after the exit handlers that are added later."""
    atexit.register(_leave_objects)


def _leave_objects() -> None:
    """Flush the files that are still open, and hide all objects from the garbage collector."""
    for file in [each for each in gc.get_objects() if type(each) in _FILES]:
        with suppress(OSError, ValueError):  # it is closed, or nothing reads it
            file.flush()
    gc.freeze()
