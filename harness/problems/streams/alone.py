"""Runs a stream's code under a pretended rank: rank 0 of 1, so that it yields all samples, or the rank of a share."""

import os
import re
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, override

import torch
import torch.distributed as dist
from torch.utils.data import get_worker_info

from harness.environment.patching import patch
from harness.environment.torch_private import _disable_current_modes
from harness.state.building import unwatched

LOCK = threading.RLock()  # the environment and the global generators belong to the whole process


class OneRank(dist.ProcessGroup):
    """A process group with one rank present, which cannot communicate. It records whether rank and size were read."""

    def __init__(self, rank: int = 0, size: int = 1) -> None:
        super().__init__(rank, size)
        self._rank = rank
        self._size = size
        self.variables = {"RANK": str(rank), "WORLD_SIZE": str(size)}  # the environment that torchrun would set
        self.gave_rank = self.gave_size = False  # whether `rank()` and `size()` have been called

    @override
    def rank(self) -> int:
        self.gave_rank = True
        return self._rank

    @override
    def size(self) -> int:
        self.gave_size = True
        return self._size

    def _skip_collective(self, *arguments: Any, **options: Any) -> None:
        """Stand in for a collective."""

    def _exchange(self, *arguments: Any, **options: Any) -> None:
        if self._size > 1:  # in a group of one, a broadcast or an all-reduce changes nothing
            raise RuntimeError("the shares of a divided stream cannot communicate")

    barrier = _skip_collective  # type: ignore[assignment]
    broadcast = allreduce = _exchange  # type: ignore[assignment]


class LoaderInfo:
    """The result of `get_worker_info()` for a part of a divided stream. It records whether its `id` was read."""

    def __init__(self, number: int, num_workers: int, seed: int) -> None:
        self._number = number
        self.num_workers = num_workers
        self.seed = seed
        self.dataset: Any = None
        self.gave_id = False

    @property
    def id(self) -> int:
        """The number of the loader, from 0."""
        self.gave_id = True
        return self._number


def lacks_variables(error: Exception) -> bool:
    """Return whether a reported error says that a dataset needs the variables that torchrun sets."""
    return bool(re.search(r"KeyError.*'(RANK|WORLD_SIZE)'", str(error)))


@contextmanager
def act_as_reader(group: OneRank, info: LoaderInfo | None) -> Iterator[None]:
    """Run a block as `alone` does, with the variables that torchrun sets and the info that a DataLoader gives."""
    module = sys.modules[get_worker_info.__module__]
    with alone(group), _set_environment(group.variables), patch(module, "_worker_info", info):
        yield


@contextmanager
def alone(group: OneRank) -> Iterator[None]:
    """Run a block as a group's rank, outside of autocast and of the modes by which the simulator charges operators."""
    with (
        LOCK,
        _replace_default_group(group),
        # override only the variables that are set already
        _set_environment({name: value for name, value in group.variables.items() if name.encode() in os.environb}),
        _disable_current_modes(),
        unwatched(),  # a model that the dataset builds must stay out of the run's snapshots
        torch.enable_grad(),
        torch.autocast("cpu", enabled=False),
    ):
        yield


@contextmanager
def _replace_default_group(group: OneRank) -> Iterator[None]:
    """Replace the default group for this thread only, since another thread of the rank may be communicating."""
    owner: Any = type(dist.GroupMember)  # `GroupMember.WORLD` is a property of this metaclass
    original = vars(owner)["WORLD"]
    thread = threading.get_ident()
    by_thread = property(lambda cls: group if threading.get_ident() == thread else original.fget(cls), original.fset)
    with patch(owner, "WORLD", by_thread):
        yield


@contextmanager
def _set_environment(variables: Mapping[str, str]) -> Iterator[None]:
    """Set variables for a block. Old values come from `os.environb`, since `division` records reads of `os.environ`."""
    previous = {name: os.environb.get(name) for name in map(str.encode, variables)}
    os.environ.update(variables)
    try:
        yield
    finally:
        for name, value in previous.items():
            if value is None:
                del os.environb[name]
            else:
                os.environb[name] = value
