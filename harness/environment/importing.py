"""Imports torch and the runner without the garbage collector, which would search their objects again and again."""

import gc
import sys
from importlib import import_module


def import_without_collecting(module: str) -> None:
    """Import a module, unless it is loaded, and put the objects that exist then into the oldest generation."""
    if module in sys.modules or not gc.isenabled():
        return
    gc.disable()
    try:
        import_module(module)
    finally:
        if not gc.get_freeze_count():  # otherwise this would thaw what the caller has frozen
            gc.freeze()
            gc.unfreeze()
        gc.enable()
