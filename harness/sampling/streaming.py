"""Data servers: ranks that hold the training set and stream minibatches to workers, which prefetch.

    worker r:      requests its next batches from its server, up to `prefetch` ahead of the current one
    data server:   loop: receive a request from any worker; gather its rows; send them

A server sends one answer per request, so it never runs ahead of a slow worker. A request names positions in the one
order of samples of `data=partitioned`, which all ranks know; rows travel as bytes, in one message per batch. Workers
know the length of each row, as from the index file of a sharded data set, so that they can post receives ahead. Worker
r's server is the (r mod S)-th of S. These messages have a process group of their own, so that an algorithm's
collectives work as if there were no data servers.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Annotated, Literal, override

import torch
import torch.distributed as dist

from harness.problems.base import Problem
from harness.problems.batch import Batch, Layout, message_bytes, packed, unpacked
from harness.rules import Count, Natural, Why
from harness.sampling.order import Order
from harness.sampling.policies import DataPolicy, Partitioned, Share, shared_by_all
from harness.state.random_streams import RandomStream

REQUEST, ROWS = 1, 2  # message tags


@dataclass(frozen=True)
class Streamed(DataPolicy):
    """One global order, divided as by `Partitioned` among workers that receive the rows from data servers.

    Args:
        num_servers: the number of data servers, which are extra ranks that each hold the whole training set.
        prefetch: how many batches a worker requests beyond its current one; with 0 it asks only when it needs one.
    """

    order: Annotated[Literal["index", "storage"], Why("servers gather the rows of every batch anyway")]
    num_servers: Count
    prefetch: Natural

    @property
    def credits(self) -> int:
        """The number of requests that a worker may have in flight."""
        return max(self.prefetch, 1)

    @override
    def servers(self) -> int:
        return self.num_servers

    def server_of(self, rank: int, num_ranks: int) -> int:
        """Return the data server of a worker. The data servers are the last of all ranks.

        >>> [Streamed("index", num_servers=2, prefetch=1).server_of(rank, 7) for rank in range(3)]
        [5, 6, 5]
        """
        return num_ranks - self.num_servers + rank % self.num_servers

    @override
    def at_hand(self) -> Partitioned:
        return Partitioned(self.order)

    @override
    def share(self, num_samples: int, budget: int, rank: int, nodes: Sequence[int]) -> Share:
        return shared_by_all(num_samples, budget, rank, len(nodes))


class DataServerClient:
    """A worker's connection to its data server.

    Args:
        group: a process group of all ranks.

    Attributes:
        asked_bytes: the bytes of all rows that the worker has requested.
    """

    def __init__(self, data: Streamed, group: dist.ProcessGroup) -> None:
        self._data = data
        self._group = group
        self._server = data.server_of(group.rank(), group.size())
        self._requested: deque[_RequestedBatch] = deque()
        self.asked_bytes = 0

    def batches(
        self, problem: Problem, order: Order, positions: Iterator[tuple[float, int, int]]
    ) -> Iterator[tuple[float, Batch]]:
        """Request batches ahead and yield them in order. Batches that an earlier call requested are dropped.

        Args:
            order: the order of the samples, on the device that needs the rows.
            positions: for each batch the epochs sampled before it, its position in the order, and its size.

        Yields:
            the epochs sampled before the batch, and the batch.
        """
        self._drain_requests()
        while True:
            self._request_ahead(problem, order, positions, self._data.credits)
            if not self._requested:
                return
            received = self._requested.popleft().received()
            self._request_ahead(problem, order, positions, self._data.prefetch)
            yield received

    def close(self) -> None:
        """Receive the batches in flight, then send one stop request per credit, which ends the server's receives."""
        self._drain_requests()
        for work in [self._send(0, 0) for _ in range(self._data.credits)]:
            work.wait()

    def _drain_requests(self) -> None:
        while self._requested:
            self._requested.popleft().received()

    def _request_ahead(
        self, problem: Problem, order: Order, positions: Iterator[tuple[float, int, int]], most: int
    ) -> None:
        """Request batches until `most` of them are in flight."""
        while len(self._requested) < most and (following := next(positions, None)) is not None:
            elapsed, position, size = following
            request = self._send(position, size)
            layout = problem.layout(order.rows(position, position + size))
            message = torch.empty(message_bytes(layout), dtype=torch.uint8)
            self.asked_bytes += message.nbytes
            answer = self._group.recv([message], self._server, ROWS)
            batch = _RequestedBatch(problem, order.device, elapsed, size, layout, message, request, answer)
            self._requested.append(batch)

    def _send(self, position: int, size: int) -> dist.Work:
        """Send a request; a size of 0 is a stop request."""
        return self._group.send([torch.tensor([position, size])], self._server, REQUEST)


@dataclass(frozen=True)
class _RequestedBatch:
    """A batch that has been requested and not yet received."""

    problem: Problem
    device: torch.device
    elapsed_epochs: float
    size: int
    layout: Layout
    message: torch.Tensor
    request: dist.Work
    answer: dist.Work

    def received(self) -> tuple[float, Batch]:
        """Wait for the batch, and return it with the epochs sampled before it."""
        self.request.wait()
        self.answer.wait()
        rows = tuple(row.to(self.device) for row in unpacked(self.message, self.layout))
        return self.elapsed_epochs, Batch(self.problem, rows, self.size)


def serve(
    data: Streamed, group: dist.ProcessGroup, problem: Problem, order: Order, num_workers: int, seed: int = 0
) -> None:
    """Run a data server until all its workers have sent their stop requests.

    One receive is posted per credit; it gets either the next request or a stop request.

    Args:
        group: a process group of all ranks.
        order: the order of the samples.
        seed: seeds augmentation together with a batch's position, so that all workers get the same rows for a batch.
    """
    workers = [rank for rank in range(num_workers) if data.server_of(rank, group.size()) == group.rank()]
    posted = deque(_Request(group) for _ in range(len(workers) * data.credits))
    sent: dict[int, deque[dist.Work]] = {}  # the answers that may still be in flight, by worker
    while posted:
        source, position, size = posted.popleft().received()
        if size == 0:
            continue
        posted.append(_Request(group))
        works = sent.setdefault(source, deque())
        while len(works) >= data.credits:
            works.popleft().wait()
        with problem.traits.drawing_from(RandomStream(seed, ROWS, position)):
            rows = problem.gather(order.rows(position, position + size))
        works.append(group.send([packed(rows)], source, ROWS))
    for works in sent.values():
        for work in works:
            work.wait()


class _Request:
    """A posted receive for a worker's next request."""

    def __init__(self, group: dist.ProcessGroup) -> None:
        self._message = torch.empty(2, dtype=torch.int64)
        self._work = group.recv_anysource([self._message], REQUEST)

    def received(self) -> tuple[int, int, int]:
        """Wait for the request. Return its sender, the first position and the number of samples, 0 to stop."""
        self._work.wait()
        position, size = (int(number) for number in self._message)
        return self._work._source_rank(), position, size
