"""Turns `torch.compile` off where operators are watched one by one, since the compiler would trace the watcher too."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

import torch


@contextmanager
def eager() -> Iterator[None]:
    """Run a block in which compiled models run eagerly, in all threads. Call `torch.compile` before the block."""
    # If dynamo is not imported, nothing is compiled, and importing it would take a second.
    is_loaded = "torch._dynamo" in sys.modules
    with torch.compiler.set_stance("force_eager") if is_loaded else nullcontext():
        yield
