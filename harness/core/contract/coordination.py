"""The part of `Place` through which workers wait for each other, and run activities in the background."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

import torch
import torch.distributed as dist

from harness.errors import UserError


def turn_of(rank: int) -> str:
    """Return the name of the lock behind a rank's `worker.asynchronous.turn`. No other rank takes that lock."""
    return f"turn of rank {rank}"


class PlaceCoordination(ABC):
    """Barriers, locks and background activities. An algorithm's messages go through `torch.distributed` instead."""

    @abstractmethod
    def meet(self, num_workers: int) -> None:
        """Wait at a barrier of the first `num_workers` ranks. Called in the thread that trains."""

    @abstractmethod
    def lock(self, name: str) -> AbstractContextManager[None]:
        """Return a named lock, which excludes all other activities of all workers. It is not reentrant."""

    @abstractmethod
    def background(self, activity: Callable[[], None]) -> None:
        """Run a function of this worker in the background; it may communicate, and it ends before the run does."""

    def barrier(self, num_ranks: int) -> None:
        """Wait at the harness's own barrier for the first `num_ranks` ranks, servers too, with no timeout."""
        self.meet(num_ranks)

    def all_ranks(self) -> dist.ProcessGroup:
        """Return a separate process group of all ranks, including data servers. It is called once.

        Raises:
            UserError: if workers exchange no messages.
        """
        raise UserError("data=streamed needs workers that exchange messages: use data=partitioned")

    def all_reduce_aside(self, tensor: torch.Tensor, operation: Any) -> None:
        """All-reduce a tensor over all workers, unrecorded and with no timeout; see `Hardware.evaluates_on_workers`.

        Args:
            operation: a `dist.ReduceOp`.
        """
        raise NotImplementedError(f"{type(self).__name__} has no method `all_reduce_aside`")
