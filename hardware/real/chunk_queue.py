"""Holds the next chunks of some real threads, with their indices and learning rates, ready for compiled code."""

from collections.abc import Iterator

import numpy as np
import torch

from harness.core.contract.kernel_job import Chunk
from harness.kernels.lanes import CHUNK

MOST_CHUNKS = 2**14  # limits the memory of a queue of very small chunks


class ChunkQueue:
    """The chunks that have been taken from the run's budget, and that no worker has claimed yet.

    Attributes:
        ranks: the workers that claim from it. The first of them fills it.
        table: the chunks as compiled code reads them.
        indices: the sample indices of each chunk. The table has only their addresses, so this keeps them alive.
        has_more: whether further chunks may follow those of the table.
    """

    def __init__(self, chunks: Iterator[Chunk]) -> None:
        self._chunks = chunks
        self.ranks: list[int] = []
        self.table = np.empty(0, CHUNK)
        self.indices: list[torch.Tensor] = []
        self.has_more = True

    def drop(self, count: int) -> None:
        """Remove the first chunks, which workers have claimed."""
        self.table = self.table[count:]
        del self.indices[:count]

    def fill(self, samples: float) -> None:
        """Add chunks until the queue has this many samples, and at least one chunk for each of its workers."""
        missing = samples - int(self.table["samples"].sum())
        rows = []
        while self.has_more and len(self.indices) < (MOST_CHUNKS if missing > 0 else len(self.ranks)):
            chunk = next(self._chunks, None)
            if chunk is None:
                self.has_more = False
                break
            indices = chunk.indices.int().contiguous()
            self.indices.append(indices)
            rows.append((indices.data_ptr(), len(indices), chunk.samples, chunk.updates, chunk.learning_rate))
            missing -= chunk.samples
        self.table = np.concatenate([self.table, np.array(rows, CHUNK)])
