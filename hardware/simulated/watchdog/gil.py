"""Loads `gil.cpp`, which takes the GIL from a rank that waits for a native lock. Simulations also work without it."""

import ctypes
import os
import threading
from array import array
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from hardware.simulated.torch_tools.compiling import CompilerFailed, NoCompiler, compiled


@contextmanager
def guard_gil(running: array[int], beats: array[int]) -> Iterator[int]:
    """In this block, let the running rank wait without the GIL if it has been blocked with it for about two seconds.

    Args:
        running: holds the system's id of the thread of the running rank.
        beats: holds a count that a Python thread increases several times a second, whenever it can get the GIL.

    Yields:
        the system's id of the thread that keeps watch; 0 if the library cannot be built.
    """
    watch = _load_watch()
    if watch is None:
        yield 0
        return
    read_end, write_end = os.pipe()
    arguments = running.buffer_info()[0], beats.buffer_info()[0], read_end
    thread = threading.Thread(target=watch, args=arguments, name="guard of the GIL", daemon=True)
    thread.start()
    try:
        yield thread.native_id or 0
    finally:
        os.write(write_end, b".")  # closing would not be seen while a forked process has the pipe too
        thread.join()
        os.close(write_end)
        os.close(read_end)


@cache
def _load_watch() -> Callable[[int, int, int], None] | None:
    """Return the library's function, which runs without the GIL; None if it cannot be built."""
    try:
        watch = ctypes.CDLL(str(compiled("gil", [Path(__file__).with_name("gil.cpp")]))).twinclock_watch_gil
    except NoCompiler, CompilerFailed, OSError:
        return None
    watch.argtypes = ctypes.c_void_p, ctypes.c_void_p, ctypes.c_int
    watch.restype = None
    return watch
