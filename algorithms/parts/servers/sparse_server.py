"""A parameter server for a model with sparse tables; `sparse_shard.py` describes the messages."""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast, override

import torch
import torch.distributed as dist
from torch import nn

from algorithms.parts.optimizers.built_in import FlatOptimizer
from algorithms.parts.servers.server import ROWS_TAG, Server, find_optimizer
from algorithms.parts.servers.sparse_shard import SparseShard
from algorithms.parts.sparse.gradient import SparseGradient
from algorithms.parts.sparse.optimizer import SparseOptimizer
from algorithms.parts.sparse.rows import Rows, sum_rows
from algorithms.parts.step.gradient import clip_
from harness.core.worker import Worker
from harness.state.parameters import Slot
lazy from algorithms.parts.servers.algorithm import ServerAlgorithm

_MOST_LISTED = 64  # a longer list in `_changed` is merged into one tensor, or it would grow while a worker never pulls


class SparseServer(Server):
    """Updates only the pushed rows of its tables, and answers with the rows that a worker has not seen yet.

    The base class handles the dense part of each push.
    """

    stateful = (*Server.stateful, "_changed")

    def __init__(
        self, algorithm: ServerAlgorithm, worker: Worker, shard: SparseShard, num_shards: int, push_epochs: float
    ) -> None:
        self._shard = shard
        tables = {name: nn.Parameter(table) for name, table in shard.tables.items()}
        self._sparse = SparseGradient(shard.weights, shard.layout, tables)
        super().__init__(algorithm, worker, shard.weights, shard.layout, num_shards, push_epochs)
        self._rows: list[Rows] = []  # each table's rows in the latest push
        self._collected: list[list[Rows]] = []  # the same for each collected push
        self._no_rows = shard.weights.new_empty(0, dtype=torch.int64)
        # A worker has the weights of the version (the count of steps) at its last pull. For each such version,
        # `_changed[version][table]` lists tensors with the indices of the rows that have changed since.
        self._changed = {0: [[self._no_rows] for _ in tables]}

    @override
    def apply_push(self, learning_rate: float) -> None:
        self._sparse.write_rows(self._rows)
        super().apply_push(learning_rate)

    @override
    def collect_push(self) -> None:
        self._collected.append(self._rows)
        super().collect_push()

    @override
    def apply_mean(self, learning_rate: float) -> None:
        if self._collected:
            self._sparse.write_rows([sum_rows(terms) for terms in zip(*self._collected, strict=True)])
            self._sparse.divide_rows_(len(self._collected))
            self._collected = []
        super().apply_mean(learning_rate)

    @override
    def answer(self, ranks: Sequence[int]) -> None:
        versions = {self._pulled[rank] for rank in ranks}
        answers = {version: self._pack_changes(version) for version in versions}
        for rank in list(ranks):
            self.waiting.remove(rank)
            for message in filter(len, answers[self._pulled[rank]]):  # the head, and the rows if there are any
                self._workers.send(rank, message)
            self._send_statistics(rank)
            self._pulled[rank] = self._version
        self._changed.setdefault(self._version, [[self._no_rows] for _ in self._shard.tables])
        # Forget the versions that no worker has any more.
        self._changed = {version: self._changed[version] for version in self._pulled.values()}

    @override
    def _bind_optimizer(self, layout: Sequence[Slot] | None) -> tuple[torch.Tensor, FlatOptimizer]:
        settings = find_optimizer(self._algorithm)
        return self._sparse.dense, SparseOptimizer(settings, self._weights, self._sparse, self._algorithm.learning_rate)

    @override
    def _count_payload_bytes(self) -> int:
        return self._shard.head_bytes

    @override
    def _receive_push(self) -> int | None:
        sender = super()._receive_push()
        if sender is not None:
            counts, dense = self._shard.unpack_head(self._payload)
            self._payload = dense.view(torch.uint8)
            message = self._shard.row_format.allocate(counts)
            if len(message):
                dist.recv(message, sender, tag=ROWS_TAG)
            self._rows = self._shard.row_format.unpack(message, counts)
            # The sender may change these rows by a local step, so its next answer must overwrite them in any case.
            self._note_changes(self._rows, versions=[self._pulled[sender]])
        return sender

    @override
    def _clip_mean(self, max_norm: float) -> None:
        gradient = cast(torch.Tensor, self._sparse)
        clip_([gradient], max_norm, self._compute_total_norm(gradient))

    @override
    def _take_step(self, learning_rate: float, pushes: int) -> None:
        self._note_changes(self._sparse.read_rows(), versions=list(self._changed))  # a step outdates every version
        super()._take_step(learning_rate, pushes)

    def _note_changes(self, gradients: Sequence[Rows], versions: Sequence[int]) -> None:
        """Record that workers which have these versions must be sent the rows of these gradients."""
        for number, rows in enumerate(gradients):
            if rows is None:
                continue
            indices = rows._indices()[0].clone()  # a view would keep the whole message in memory
            for version in versions:
                listed = self._changed[version][number]
                listed.append(indices)
                if len(listed) > _MOST_LISTED:
                    listed[:] = [torch.cat(listed).unique()]

    def _pack_changes(self, version: int) -> tuple[torch.Tensor, torch.Tensor]:
        return self._shard.pack_weights([torch.cat(listed).unique() for listed in self._changed[version]])
