"""The messages between a stage of `pipedream` and its neighbors, in the order that gloo or NCCL needs.

gloo sends only to a rank that is already receiving, so on CPUs a receive begins as early as it can. Over NCCL an early
receive would block later sends. So on GPUs a receive begins in one batch with the next send to the same neighbor, or
else when it is waited for. An activation and a gradient that cross are then in one batch on both sides.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import torch
import torch.distributed as dist


@dataclass
class StageMessage:
    """A tensor in flight from or to a neighbor.

    Args:
        work: torch's handle of the transfer; None before it has started, and after `wait`.
        begin: a function that starts the send or receive and sets `work`, if it has not started yet.
    """

    tensor: torch.Tensor
    work: dist.Work | None
    begin: Callable[[], object] | None = None

    def wait(self) -> torch.Tensor:
        """Wait until the tensor has been received or sent, and return it."""
        if self.begin is not None:
            self.begin()
        if self.work is not None:  # with gloo, a second `wait` would wait for another message
            self.work.wait()
            self.work = None
        return self.tensor


class Neighbors:
    """Sends and receives for one stage, which expects at most one message from each neighbor at a time."""

    def __init__(self, on_gpu: bool) -> None:
        self._on_gpu = on_gpu
        self._deferred: dict[int, StageMessage] = {}  # receives that have not started, by source rank

    def receive(self, tensor: torch.Tensor, source: int) -> StageMessage:
        """Announce that a tensor will arrive from a neighbor."""
        if not self._on_gpu:
            return StageMessage(tensor, dist.irecv(tensor, source))
        assert source not in self._deferred
        self._deferred[source] = StageMessage(tensor, None, partial(self._start_batch, source))
        return self._deferred[source]

    def send(self, tensor: torch.Tensor, target: int) -> StageMessage:
        """Begin to send a tensor."""
        if not self._on_gpu:
            return StageMessage(tensor, dist.isend(tensor, target))
        return StageMessage(tensor, self._start_batch(target, dist.P2POp(dist.isend, tensor, target))[0])

    def _start_batch(self, peer: int, *sends: dist.P2POp) -> list[dist.Work]:
        """Start sends in one batch with the deferred receive from the peer, if there is one."""
        expected = self._deferred.pop(peer, None)
        if expected is None:
            return dist.batch_isend_irecv(list(sends))
        works = dist.batch_isend_irecv([*sends, dist.P2POp(dist.irecv, expected.tensor, peer)])
        expected.work = works[-1]
        expected.begin = None
        return works
