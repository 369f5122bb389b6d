"""The worker's side of parameter servers for a model with sparse tables; `sparse_shard.py` describes the messages."""

from collections.abc import Sequence
from typing import cast, override

import torch
import torch.distributed as dist

from algorithms.parts.compression.compressor import Uncompressed
from algorithms.parts.replica.replica import Replica
from algorithms.parts.servers.client import ServerConnection, Works, wait_for_messages
from algorithms.parts.servers.server import ROWS_TAG
from algorithms.parts.servers.sparse_shard import SparseShard
from algorithms.parts.sparse.gradient import SparseGradient
from harness.core.worker import Worker


class SparseConnection(ServerConnection):
    """Pushes the rows of a `SparseGradient`, and pulls the rows that have changed."""

    def __init__(self, worker: Worker, replica: Replica, shards: Sequence[slice], pull_every: int) -> None:
        weights = replica.weights.read()
        layout = replica.whole_layout
        super().__init__(worker, Uncompressed(), weights, layout, shards, replica=replica, pull_every=pull_every)
        tables = worker.program.sparse_tables
        self._held: dict[int, SparseShard] = {}  # this worker's view of each server's shard
        self._heads: dict[int, torch.Tensor] = {}  # the buffer for the first message of each server's answer
        for server, shard in self._shards.items():
            self._held[server] = SparseShard(weights[shard], shard, layout, tables)
            self._heads[server] = weights.new_zeros(self._held[server].head_bytes, dtype=torch.uint8)

    @override
    def receive_weights(self) -> torch.Tensor:
        weights = super().receive_weights()
        if self._is_pull_due:
            self._receive_rows()
        return weights

    @override
    def pull(self) -> Works:
        return [dist.irecv(head, server) for server, head in self._heads.items()]

    @override
    def _push_blank(self, code: int) -> Works:
        return [self._send_push(code, head, server) for server, head in self._heads.items()]

    @override
    def _send_shards(self, code: int, gradient: torch.Tensor) -> Works:
        sparse = cast(SparseGradient, gradient)
        rows = dict(zip(sparse.tables, sparse.read_rows(), strict=True))
        works = []
        for server, shard in self._held.items():
            head, message = shard.pack_gradient(sparse.dense, rows)
            works.append(self._send_push(code, head, server))
            if len(message):
                works.append(dist.isend(message, server, tag=ROWS_TAG))
        return works

    def _receive_rows(self) -> None:
        """Receive the rows that the heads announce, from all servers at once, and write the answers into the model."""
        answers = []
        works = []
        for server, shard in self._held.items():
            counts, dense = shard.unpack_head(self._heads[server])
            message = shard.row_format.allocate(counts)
            answers.append((shard, dense, message, counts))
            if len(message):
                works.append(dist.irecv(message, server))
        wait_for_messages(works)
        for shard, dense, message, counts in answers:
            shard.write_weights(dense, shard.row_format.unpack(message, counts))
