"""Lets a stream's code run as in a program of one process, so that it yields the same samples on every rank."""

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import torch
import torch.distributed as dist
from typing_extensions import override

from harness.environment.patching import patch
from harness.environment.torch_private import _disable_current_modes
from harness.state.building import unwatched

_ONE_RANK = {"RANK": "0", "WORLD_SIZE": "1"}
LOCK = threading.RLock()  # the environment and the global generators belong to the whole process


class OneRank(dist.ProcessGroup):
    """A process group of one rank, whose collectives do nothing. It records whether its rank and size were read."""

    def __init__(self) -> None:
        super().__init__(0, 1)  # type: ignore[call-arg]
        self.gave_rank = self.gave_size = False

    @override
    def rank(self) -> int:
        self.gave_rank = True
        return 0

    @override
    def size(self) -> int:
        self.gave_size = True
        return 1

    def _nothing(self, *arguments: Any, **options: Any) -> None:
        """Stand in for a collective."""

    barrier = broadcast = allreduce = _nothing  # type: ignore[assignment]


@contextmanager
def alone(group: OneRank) -> Iterator[None]:
    """Run a block as rank 0 of 1, outside of autocast and of the modes by which the simulator charges operators."""
    with (
        LOCK,
        _default_group(group),
        _environment(),
        _disable_current_modes(),
        unwatched(),
        torch.enable_grad(),
        torch.autocast("cpu", enabled=False),
    ):
        yield


@contextmanager
def _default_group(group: OneRank) -> Iterator[None]:
    """Replace the default group for this thread only, since another thread of the rank may be communicating."""
    owner: Any = type(dist.GroupMember)
    usual = vars(owner)["WORLD"]
    thread = threading.get_ident()
    by_thread = property(lambda cls: group if threading.get_ident() == thread else usual.fget(cls), usual.fset)
    with patch(owner, "WORLD", by_thread):
        yield


@contextmanager
def _environment() -> Iterator[None]:
    """Hide the rank that torchrun has given to this process."""
    given = {name: os.environ[name] for name in _ONE_RANK if name in os.environ}
    os.environ.update({name: _ONE_RANK[name] for name in given})
    try:
        yield
    finally:
        os.environ.update(given)
