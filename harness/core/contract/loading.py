"""The settings `loader.*`, and the hardware's interface to loader processes."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Literal, Protocol

import torch

from harness.errors import require
from harness.problems.streams.share import PartReader
from harness.rules import Component, Count, Natural
from harness.state.random_streams import RandomStream


@dataclass(frozen=True)
class Loader(Component):
    """How workers read their batches. The settings are named as in torch's `DataLoader`.

    Args:
        num_workers: the number of loader processes of each real worker; 0 if the worker reads its batches itself.
        prefetch_factor: the number of batches that each loader process reads ahead.
        pin_memory: whether rows reach a GPU from pinned memory, so that the host does not wait for the copy.
        seed_by: what seeds random augmentation: the samples' position in the run, or the rank's random stream.
    """

    num_workers: Natural = 0
    prefetch_factor: Count = 2
    pin_memory: bool = True
    seed_by: Literal["position", "rank"] = "position"

    def __post_init__(self) -> None:
        super().__post_init__()
        rule = "must be 0 with loader.seed_by=rank, since a loader process cannot draw from its rank's random stream"
        require(self.seed_by == "position" or not self.num_workers, "loader.num_workers", rule, self.num_workers)


class RowRequest(Protocol):
    """A pending request to a loader process for rows. Call either `rows` or `cancel`, once."""

    def rows(self) -> Any:
        """Wait for the rows and return them, or raise the error that reading them has raised."""

    def cancel(self) -> None:
        """Discard the rows, and any error from reading them."""


class Loaders(Protocol):
    """The loader processes of one worker."""

    def wait_until_ready(self) -> None:
        """Wait until the loader processes have opened their data."""

    def request(self, indices: torch.Tensor, stream: RandomStream | None) -> RowRequest:
        """Ask a loader process for `problem.read(indices, stream)`. The indices and the rows are on the CPU."""

    def read_parts(self, ahead: int) -> Sequence[PartReader]:
        """Return the loaders' parts of a divided stream, each of which is read this many chunks ahead."""
