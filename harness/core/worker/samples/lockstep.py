"""Keeps the workers of one replica in lockstep in an asynchronous algorithm, where each would claim its own batches."""

from collections.abc import Sequence
from dataclasses import dataclass

import torch
import torch.distributed as dist

from harness.core.declarations.headers import announce, announced

TAG = 7_001  # differs from the tags that algorithms use


@dataclass(frozen=True)
class Lockstep:
    """Workers that step together. The first worker claims the samples for all, and sends their position.

    Args:
        batches: the number of different batches in one step of these workers.
    """

    ranks: Sequence[int]
    batches: int
    device: torch.device

    def send(self, start: int | None) -> None:
        """Send the other workers the position of the next step's first sample; None if there is no further step."""
        value = -1 if start is None else start
        message = announce(torch.full((1,), value, dtype=torch.int64, device=self.device), value)
        for work in [dist.isend(message, rank, tag=TAG) for rank in self.ranks[1:]]:
            assert work is not None  # isend returns None only for a rank outside the group
            work.wait()

    def receive(self) -> int | None:
        """Return the position that the first worker has sent, or None if there is no further step."""
        message = torch.empty(1, dtype=torch.int64, device=self.device)
        dist.recv(message, self.ranks[0], tag=TAG)
        header = announced(message)  # a fake tensor holds no data, so `send` attaches the value; otherwise it is empty
        start = int(header[0] if header else message)
        return None if start < 0 else start
