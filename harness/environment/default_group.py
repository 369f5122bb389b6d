"""Shows a user's code another default process group than the process has."""

from collections.abc import Iterator
from contextlib import contextmanager

import torch.distributed as dist


@contextmanager
def replace_default_group(group: dist.ProcessGroup | None) -> Iterator[None]:
    """Run a block with another default group. With None, `dist.is_initialized()` is false in it."""
    before = dist.group.WORLD
    dist.group.WORLD = group
    try:
        yield
    finally:
        dist.group.WORLD = before
