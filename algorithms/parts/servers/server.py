"""A parameter server, which applies pushes and answers them as its policy says (`parameter_server.py`)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import compress
from typing import TYPE_CHECKING

import torch
import torch.distributed as dist

from algorithms.parts.compression.compressor import messages
from algorithms.parts.optimizers.built_in import FlatOptimizer
from algorithms.parts.servers.correspondence import Correspondence
from algorithms.parts.step.gradient import clip_, squared_norm
from algorithms.parts.sums import round_into_, widened
from harness.core.worker import Worker
from harness.state.parameters import Slot
from harness.state.stateful import Stateful

if TYPE_CHECKING:
    from algorithms.parameter_server import ParameterServer

# The header values of a push; LISTS_UNUSED announces a new list of unused parameters.
LEAVES = 0
GOES_ON = 1
LISTS_UNUSED = 2
UNUSED_TAG = 1
NORM_TAG = 2


class Server(Stateful):
    """One server's shard of the weights.

    Args:
        weights: the initial weights of this shard, shape (parameters,). They are written in place.
        layout: where each parameter lies in `weights`.
        num_shards: the number of servers that have a shard.
        push_epochs: the fraction of an epoch that one push covers, for the learning rate schedule.
    """

    stateful = ("_weights", "_flat_optimizer", "_unused_by", "_version", "_pulled", "_pushes")

    def __init__(
        self,
        algorithm: ParameterServer,
        worker: Worker,
        weights: torch.Tensor,
        layout: Sequence[Slot] | None = None,
        num_shards: int = 1,
        push_epochs: float = 0.0,
    ) -> None:
        self._algorithm = algorithm
        self._worker = worker
        self._weights = weights
        # the workers that push
        self._ranks = algorithm.leaders(worker.num_workers)
        self._push_epochs = push_epochs
        self._compressor = messages(algorithm.compression, "parameter_server")
        self._gradient = torch.zeros_like(weights)
        self._sum = widened(self._gradient) if algorithm.by_rounds else self._gradient
        self._flat_optimizer = FlatOptimizer(
            algorithm.optimizer, weights, self._gradient, algorithm.learning_rate, layout
        )
        self._names = [slot.name for slot in layout or ()]
        self._servers = range(worker.num_workers, worker.num_workers + num_shards)
        # each worker's unused parameters, as it last listed them
        self._unused_by = {rank: set[str]() for rank in self._ranks}
        self._unused = set[str]()  # the parameters that the next step skips, since none of its pushes has used them
        size = weights.element_size() + self._compressor.num_bytes(weights)
        self._workers = Correspondence(worker, weights.new_empty(size, dtype=torch.uint8))
        # Cached views of each receive buffer; see `_read`.
        self._parts: dict[torch.Tensor, tuple[torch.Tensor, torch.Tensor]] = {}
        self._present = set(self._ranks)
        self._version = 0  # the number of updates so far
        self._pulled = dict.fromkeys(self._present, 0)  # version of the weights that each worker has
        self._pushes = dict.fromkeys(self._present, 0)
        self._waiting: dict[int, None] = {}  # workers that wait for an answer, in order of arrival
        self._round = 0  # the number of pushes collected in this round
        self._counts = worker.rank == worker.num_workers  # only the first server counts updates

    def run(self) -> None:
        """Serve until all workers have left."""
        by_rounds = self._algorithm.by_rounds
        self._present = set(self._ranks)
        for _ in self._present:
            self._workers.expect()
        while self._workers.expected:
            source, push = self._workers.receive()
            version = self._version
            header, payload = self._read(push)
            (code,) = self._workers.read(header)
            if code == LISTS_UNUSED:
                self._receive_unused(source)
            if leaves := code == LEAVES:
                self._present.remove(source)
            else:
                self._waiting[source] = None
                (self._collect if by_rounds else self._apply)(source, payload)
            if by_rounds:
                self._end_round()
            if ranks := list(self._answerable(by_rounds)):
                self._answer(ranks)
            if self._counts and self._version > version:  # done after the answers, so that no worker has to wait for it
                self._worker.observe(self._weights, samples=0)
            if not leaves:
                self._workers.expect()
        self._workers.close()

    def _read(self, push: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Return views of a push's header and of its compressed gradient, cached for each receive buffer."""
        if push not in self._parts:
            size = self._weights.element_size()
            self._parts[push] = push[:size].view(self._weights.dtype), push[size:]
        return self._parts[push]

    def _receive_unused(self, source: int) -> None:
        flags = self._weights.new_empty(len(self._names), dtype=torch.uint8)
        dist.recv(flags, source, tag=UNUSED_TAG)
        self._unused_by[source] = set(compress(self._names, self._workers.read(flags, flags)))

    def _apply(self, source: int, payload: torch.Tensor) -> None:
        """Take a step along the gradient of one push."""
        staleness = self._version - self._pulled[source]
        self._worker.measure("async/staleness", staleness)
        self._pushes[source] += 1
        self._gradient.copy_(self._compressor.decode(payload, self._weights))
        self._unused = self._unused_by[source]
        divisor = max(1, staleness) if self._algorithm.staleness_aware else 1
        self._step(self._algorithm.learning_rate / divisor, pushes=1)

    def _collect(self, source: int, payload: torch.Tensor) -> None:
        """Add a push to its round, or drop one that comes too late."""
        staleness = self._version - self._pulled[source]
        self._pushes[source] += 1
        if self._algorithm.consistency == "backup_workers":
            self._worker.measure("async/dropped", int(staleness > 0))
        if staleness == 0:
            self._worker.measure("async/staleness", staleness)
            self._sum += self._compressor.decode(payload, self._weights)
            self._unused = self._unused & self._unused_by[source] if self._round else self._unused_by[source]
            self._round += 1

    def _end_round(self) -> None:
        """Take a step along the average gradient of the round, if enough workers have pushed."""
        backups = self._algorithm.backups if self._algorithm.consistency == "backup_workers" else 0
        enough = min(len(self._ranks) - backups, len(self._present))
        if self._round and self._round >= enough:
            self._sum /= self._round
            round_into_(self._gradient, self._sum)
            pushes, self._round = self._round, 0
            if self._algorithm.max_grad_norm is not None:
                clip_([self._gradient], self._algorithm.max_grad_norm, self._total_norm())
            self._step(self._algorithm.learning_rate, pushes)
            self._sum.zero_()

    def _total_norm(self) -> torch.Tensor:
        """Return the norm of the whole gradient. Each server sends the square of its shard's norm to the others."""
        own = squared_norm(self._gradient).reshape(1)
        squares = {rank: own.clone() for rank in self._servers}
        others = [rank for rank in self._servers if rank != self._worker.rank]
        receives = [dist.irecv(squares[rank], rank, tag=NORM_TAG) for rank in others]
        for work in [*(dist.isend(own, rank, tag=NORM_TAG) for rank in others), *receives]:
            assert work is not None  # None only for a rank outside the group
            work.wait()
        return torch.cat([*squares.values()]).sum().sqrt()

    def _step(self, learning_rate: float, pushes: int) -> None:
        """Take a step along the gradient of the last `pushes` pushes, with the schedule's rate from before them."""
        epochs = (sum(self._pushes.values()) - pushes) * self._push_epochs
        factor = self._algorithm.schedule.after(self._worker, epochs, self._worker.sampler.total_epochs)
        self._flat_optimizer.step(learning_rate * factor, self._unused)
        self._version += 1

    def _answerable(self, by_rounds: bool) -> Iterator[int]:
        """Yield the waiting workers that the consistency policy allows to continue."""
        slowest = min((self._pushes[rank] for rank in self._present), default=0)
        bounded = self._algorithm.consistency == "bounded_staleness"
        for rank in self._waiting:
            behind = self._pulled[rank] < self._version
            ahead = self._pushes[rank] - slowest > self._algorithm.staleness
            if behind if by_rounds else not (bounded and ahead):
                yield rank

    def _answer(self, ranks: list[int]) -> None:
        """Start sending the current weights to these workers."""
        weights = self._weights.clone()
        for rank in ranks:
            del self._waiting[rank]
            self._pulled[rank] = self._version
            self._workers.send(rank, weights)
