"""Benchmark loops of collectives and send/recv. Messages go between workers 0 and 1, 2 and 3, and so on."""

from collections.abc import Callable

import torch
import torch.distributed as dist

from algorithms.parts.federation.tasks import wait_for_messages
from algorithms.parts.mixing.matrices import begin_messages
from harness.calibration.loops import Bench, Loop, Turn


class Exchanges:
    """A worker's benchmark loops for communication. Each method runs one iteration.

    Args:
        compute: the computation between two exchanges.
        size_bytes: the size of a message, or of all parts of a collective together.
    """

    def __init__(self, bench: Bench, compute: Turn, size_bytes: int) -> None:
        rank = bench.worker.rank
        num_workers = bench.worker.num_workers
        self._compute = compute
        self._peer = rank ^ 1  # the other worker of the pair
        self._is_first = rank % 2 == 0
        self._part = torch.zeros(size_bytes // 4 // num_workers)  # one worker's share of a collective, in float32
        self._own, self._other = (self._part.repeat(num_workers) for _ in range(2))  # a message, and room for another

    def swap(self) -> None:
        """Compute, then let each pair of workers swap a message."""
        self._compute()
        wait_for_messages(self._begin_swap())

    def swap_beside(self) -> None:
        """Let each pair of workers swap a message while they compute."""
        works = self._begin_swap()
        self._compute()
        wait_for_messages(works)

    def push(self) -> None:
        """Compute, then send a message in one direction."""
        self._compute()
        wait_for_messages([(dist.isend if self._is_first else dist.irecv)(self._own, self._peer)])

    def ask(self, from_anyone: bool = False) -> None:
        """Let one worker compute and send a request, and the other one reply."""
        if self._is_first:
            self._compute()
            wait_for_messages([dist.irecv(self._other, self._peer), dist.isend(self._own, self._peer)])
        else:
            dist.recv(self._other, None if from_anyone else self._peer)
            dist.send(self._own, self._peer)

    def ask_server(self) -> None:
        """Send a request to a worker that receives from any rank, and wait for its reply."""
        self.ask(from_anyone=True)

    def all_reduce(self) -> None:
        """Compute, then all-reduce a tensor."""
        self._compute()
        dist.all_reduce(self._own)

    def all_reduce_beside(self) -> None:
        """Overlap an all-reduce with computing."""
        work = dist.all_reduce(self._own, async_op=True)
        self._compute()
        wait_for_messages([work])

    def all_gather(self) -> None:
        """Compute, then all-gather a tensor."""
        self._compute()
        dist.all_gather_single(self._own, self._part)

    def reduce_scatter(self) -> None:
        """Compute, then reduce-scatter a tensor."""
        self._compute()
        dist.reduce_scatter_single(self._part, self._own)

    def broadcast(self) -> None:
        """Compute, then broadcast from two workers, so that neither runs ahead."""
        self._compute()
        for root in (0, 1):
            dist.broadcast(self._own, root)

    def reduce(self) -> None:
        """Compute, then reduce a tensor to one worker."""
        self._compute()
        dist.reduce(self._own, 0)

    def barrier(self) -> None:
        """Compute, then wait at a barrier."""
        self._compute()
        dist.barrier()

    def _begin_swap(self) -> list[dist.Work | None]:
        """Start a send and a receive as one batch, as gossip and pipelines do."""
        return list(begin_messages({self._peer: self._own}, {self._peer: self._other}))


def loop(kind: Callable[[Exchanges], None], size_bytes: int, num_steps: int, stepping: Loop, bench: Bench) -> Turn:
    """Prepare a loop that communicates once per `num_steps` iterations of the loop `stepping`."""
    step = stepping(bench)
    exchanges = Exchanges(bench, lambda: [step() for _ in range(num_steps)], size_bytes)
    return lambda: kind(exchanges)
