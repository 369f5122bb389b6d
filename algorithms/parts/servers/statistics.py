"""Keeps BatchNorm's statistics at the first of some asynchronous servers, so that they follow all workers' batches.

    worker   sends its statistics with each push, and takes the server's with each pull
    server   adds the batches that the worker has tracked since their last message

The statistics are not compressed. A model without them sends no such messages.
"""

from collections.abc import Sequence

import torch
import torch.distributed as dist

from algorithms.parts.compression.bits import join_bytes, split_bytes
from algorithms.parts.servers.correspondence import Correspondence
from algorithms.parts.step.statistics import RunningStatistics, Statistics
from algorithms.parts.sums import upcast_for_sum
from harness.state.stateful import Stateful

STATISTICS_TAG = 4


class WorkerStatistics:
    """A worker's side of the exchange with the server of rank `server`."""

    def __init__(self, model: RunningStatistics, server: int) -> None:
        self._model = model
        self._server = server
        self._like = model.read()  # a template for unpacking messages
        self._inbox = join_bytes(*self._like)

    def push(self) -> dist.Work | None:
        """Begin to send the model's statistics."""
        return dist.isend(join_bytes(*self._model.read()), self._server, tag=STATISTICS_TAG)

    def pull(self) -> dist.Work | None:
        """Begin to receive the server's statistics."""
        return dist.irecv(self._inbox, self._server, tag=STATISTICS_TAG)

    def load_answer(self) -> None:
        """Copy the statistics of a finished `pull` into the model."""
        self._model.write(_unpack(self._inbox, self._like))


class ServerStatistics(Stateful):
    """The server's side of the exchange with the workers of these ranks."""

    stateful = ("_values", "_counts", "_last_messages")

    def __init__(self, model: RunningStatistics, ranks: Sequence[int]) -> None:
        self._model = model
        self._like = model.read()  # a template for unpacking messages
        self._values = upcast_for_sum(self._like.values.clone())
        self._counts = self._like.counts.clone()
        self._last_messages = dict.fromkeys(ranks, join_bytes(*self._like))  # to or from each worker
        self._coming: dict[int, tuple[torch.Tensor, dist.Work | None]] = {}

    def expect_push(self, rank: int) -> None:
        """Begin to receive a worker's next statistics."""
        inbox = torch.empty_like(self._last_messages[rank])
        self._coming[rank] = inbox, dist.irecv(inbox, rank, tag=STATISTICS_TAG)

    def receive_push(self, rank: int) -> None:
        """Wait for a worker's statistics, and add its new batches to the server's."""
        message, work = self._coming.pop(rank)
        assert work is not None  # None only for a rank outside the group
        work.wait()
        before = _unpack(self._last_messages[rank], self._like)
        after = _unpack(message, self._like)
        self._values, self._counts = self._model.add_batches(Statistics(self._values, self._counts), before, after)
        self._last_messages[rank] = message

    def answer(self, workers: Correspondence, rank: int) -> None:
        """Begin to send the server's statistics to a worker."""
        self._last_messages[rank] = join_bytes(self._values.to(self._like.values.dtype), self._counts)
        workers.send(rank, self._last_messages[rank], STATISTICS_TAG)


def _unpack(message: torch.Tensor, template: Statistics) -> Statistics:
    values, counts = split_bytes(message, template.values.nbytes)
    return Statistics(values.view(template.values.dtype), counts.view(template.counts.dtype))
