"""Packs the rows of sparse tensors into messages, and sums them over workers.

Messages are dense tensors, since NCCL takes no sparse ones and gloo takes them only in an all-reduce. The receiver
needs a message's size in advance, so the numbers of rows travel first.
"""

from collections.abc import Sequence
from math import ceil

import torch
import torch.distributed as dist

Rows = torch.Tensor | None  # a COO tensor whose first dimension is sparse; None for a table without a gradient

UNUSED = -1  # the row count of a table without a gradient. Optimizers skip it, but count a step for one of 0 rows.
_INDEX_BYTES = 8


def make_rows(indices: torch.Tensor, values: torch.Tensor, shape: torch.Size, is_coalesced: bool) -> torch.Tensor:
    """Return a sparse tensor that has these values in these rows."""
    return torch.sparse_coo_tensor(indices[None], values, shape, check_invariants=False, is_coalesced=is_coalesced)


def sum_rows(terms: Sequence[Rows]) -> Rows:
    """Return the coalesced sum of the terms that are not None, computed in float32 at least."""
    used = [term for term in terms if term is not None]
    if len(used) <= 1:
        return used[0].coalesce() if used else None
    indices = torch.cat([term._indices()[0] for term in used])
    values = torch.cat([term._values() for term in used])
    wide = values.to(torch.promote_types(values.dtype, torch.float32))
    return make_rows(indices, wide, used[0].shape, is_coalesced=False).coalesce().to(values.dtype)


def count_rows(tables: Sequence[Rows]) -> list[int]:
    """Return the number of rows that each sparse tensor holds."""
    return [UNUSED if rows is None else rows._nnz() for rows in tables]


class RowFormat:
    """The format of a message with rows of several tables: the indices of all, then the values of all, as bytes.

    Args:
        shapes: the shape of each table.
        template: a tensor with the tables' dtype and device.
    """

    def __init__(self, shapes: Sequence[torch.Size], template: torch.Tensor) -> None:
        self._shapes = shapes
        self._like = template

    def count_bytes(self, counts: Sequence[int]) -> int:
        """Return the size of a message with these numbers of rows."""
        return sum(self._list_sizes(counts))

    def allocate(self, counts: Sequence[int]) -> torch.Tensor:
        """Return a buffer for a message with these numbers of rows."""
        return self._like.new_empty(self.count_bytes(counts), dtype=torch.uint8)

    def pack(self, tables: Sequence[Rows], padding_bytes: int = 0) -> torch.Tensor:
        """Return the message of coalesced sparse tensors."""
        used = [rows for rows in tables if rows is not None and rows._nnz()]  # `_nnz` is the number of rows
        parts = [*(rows._indices() for rows in used), *(rows._values() for rows in used)]
        padding = self._like.new_zeros(padding_bytes, dtype=torch.uint8)
        return torch.cat([*(_view_as_bytes(part) for part in parts), padding])

    def unpack(self, message: torch.Tensor, counts: Sequence[int]) -> list[Rows]:
        """Return the sparse tensors in a message. They share its memory."""
        sizes = self._list_sizes(counts)
        parts = message[: sum(sizes)].split(sizes)
        tables: list[Rows] = []
        for number, (shape, count) in enumerate(zip(self._shapes, counts, strict=True)):
            indices = parts[number].view(torch.int64)
            values = parts[len(counts) + number].view(self._like.dtype).view(len(indices), *shape[1:])
            tables.append(None if count == UNUSED else make_rows(indices, values, shape, is_coalesced=True))
        return tables

    def all_reduce(self, tables: Sequence[Rows], group: dist.ProcessGroup | None = None) -> list[Rows]:
        """Return the sums of coalesced sparse tensors over a group. Every rank adds all rows in the order of ranks."""
        num_ranks = dist.get_world_size(group)
        own_counts = count_rows(tables)
        counts = _all_gather(self._like.new_tensor(own_counts, dtype=torch.int64), num_ranks, group).tolist()
        longest = max(map(self.count_bytes, counts))
        size = max(1, ceil(longest / _INDEX_BYTES)) * _INDEX_BYTES  # every rank's indices must be aligned
        messages = _all_gather(self.pack(tables, size - self.count_bytes(own_counts)), num_ranks, group)
        tables_by_rank = map(self.unpack, messages, counts, strict=True)
        return [sum_rows(terms) for terms in zip(*tables_by_rank, strict=True)]

    def _list_sizes(self, counts: Sequence[int]) -> list[int]:
        """Return the bytes of each table's indices, followed by the bytes of each table's values."""
        rows = [max(count, 0) for count in counts]
        elements = [count * shape[1:].numel() for count, shape in zip(rows, self._shapes, strict=True)]
        return [count * _INDEX_BYTES for count in rows] + [count * self._like.itemsize for count in elements]


def _view_as_bytes(tensor: torch.Tensor) -> torch.Tensor:
    # A single element counts as contiguous with any stride, but `view` needs a stride of 1.
    return tensor.contiguous().as_strided([tensor.numel()], [1]).view(torch.uint8)


def _all_gather(vector: torch.Tensor, num_ranks: int, group: dist.ProcessGroup | None) -> torch.Tensor:
    gathered = vector.new_empty(num_ranks * len(vector))
    dist.all_gather_single(gathered, vector, group=group)
    return gathered.view(num_ranks, -1)
