"""Describes a whole loop over the chunks of a native kernel, for hardware that runs it without Python."""

from collections.abc import Callable, Hashable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

import torch

from harness.kernels.access import Access
from harness.kernels.base import Kernel, Model


class Chunk(NamedTuple):
    """The work that a worker claims at once.

    Args:
        indices: the kernel's samples, int32, contiguous.
        samples: how many samples of the budget they count as, at least 1.
        updates: how many updates of the model they count as.
    """

    indices: torch.Tensor
    learning_rate: float
    samples: int
    updates: int


@dataclass
class Merge:
    """When and how a worker merges its replica, `model`, into the `common` model, as `worker.memory.merge` does.

    Args:
        known: the common model as it was after the last merge.
        share: the fraction of the replica's changes that the common model takes.
        every: the number of samples that the worker processes between two merges.
        turn: if replicas take turns in a ring, the shared int64 index of the one with the token; None if all may merge.
        member: the index of this replica, among `members` replicas.
        samples, updates: the worker's counts since its last merge. The hardware keeps them up to date.
        is_forced: whether to merge once at the start, whatever the counts and the token say.
    """

    model: torch.Tensor
    known: torch.Tensor
    common: torch.Tensor
    share: float
    every: int
    turn: torch.Tensor | None = None
    member: int = 0
    members: int = 1
    samples: int = 0
    updates: int = 0
    is_forced: bool = False


class Horizon(NamedTuple):
    """How far workers may train without Python. Each value counts from now, and may be infinite.

    Args:
        snapshot_samples: the samples until a snapshot is due.
        interval_samples, interval_s: the samples and the run time until a checkpoint or an early end may be due.
    """

    snapshot_samples: float
    interval_samples: float
    interval_s: float


@dataclass(frozen=True)
class KernelJob:
    """One worker's loop over chunks.

    Args:
        salt: the start of the kernel's sequence of random numbers.
        chunks: an iterator that claims the run's next chunk each time it is advanced.
        queue: a key that is equal for workers that may take each other's chunks. They all use the first one's `chunks`.
        merge: None if the worker has no replica.
        observe: takes the samples and the updates that all workers have counted, and the samples in flight.
    """

    kernel: Kernel
    model: Model
    access: Access
    salt: int
    chunks: Iterator[Chunk]
    queue: Hashable
    merge: Merge | None
    observe: Callable[[int, int, int], None]
    find_horizon: Callable[[], Horizon]
