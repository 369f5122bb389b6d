"""Imports torch and the runner with the garbage collector off, since it would scan their objects repeatedly."""

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module


def import_without_collecting(module: str) -> None:
    """Import a module with the garbage collector off, and then move all objects into the oldest generation."""
    if module in sys.modules or not gc.isenabled():
        return
    gc.disable()
    try:
        import_module(module)
    finally:
        if not gc.get_freeze_count():  # otherwise `unfreeze` would undo the caller's own `gc.freeze`
            gc.freeze()  # freezing and then unfreezing moves the objects, and does not scan them
            gc.unfreeze()
        gc.enable()


@contextmanager
def rare_full_collections() -> Iterator[None]:
    """Make full garbage collections, which take a second each, rare within this block."""
    before = gc.get_threshold()
    gc.set_threshold(*before[:2], 1000)
    try:
        yield
    finally:
        gc.set_threshold(*before)
