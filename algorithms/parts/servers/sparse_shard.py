"""A server's shard of a model with sparse tables, and the messages that carry its rows.

A push has the rows of a gradient. An answer has the rows that have changed since the worker's last pull, so every
worker has the same weights as if it had pulled the whole shard. Both consist of two messages: a head of fixed size,
with the numbers of rows and all dense values, and then the rows.
"""

from collections.abc import Collection, Sequence

import torch

from algorithms.parts.compression.bits import join_bytes, split_bytes
from algorithms.parts.sparse.gradient import view_dense_stretches
from algorithms.parts.sparse.rows import RowFormat, Rows, count_rows, make_rows
from harness.state.parameters import Slot, layout_of_shard


def align_to_rows(shards: Sequence[slice], layout: Sequence[Slot], tables: Collection[str]) -> list[slice]:
    """Move every cut inside a table to the start of its row, and leave out the shards that become empty."""

    def align(cut: int) -> int:
        for slot in layout:
            if slot.name in tables and slot.start < cut < slot.stop:
                return cut - (cut - slot.start) % slot.shape[1:].numel()
        return cut

    aligned = [slice(align(shard.start), align(shard.stop)) for shard in shards]
    return [shard for shard in aligned if shard.start < shard.stop]


class SparseShard:
    """One shard, as its server or a worker holds it. The rows of a table are numbered from the shard's first one.

    Args:
        weights: the slice `shard` of the model's flat weights, whose layout is `whole_layout`.

    Attributes:
        layout: where each parameter lies in `weights`. A table has the shape of the shard's rows.
        tables: a view of the shard's rows of each table, by name.
        head_bytes: the size of a head.
    """

    def __init__(
        self, weights: torch.Tensor, shard: slice, whole_layout: Sequence[Slot], tables: Collection[str]
    ) -> None:
        self.weights = weights
        slots = layout_of_shard(whole_layout, shard.start, shard.stop)
        self.layout = [_shape_as_rows(slot) if slot.name in tables else slot for slot in slots]
        self.tables = {slot.name: slot.view(weights) for slot in self.layout if slot.name in tables}
        self.row_format = RowFormat([table.shape for table in self.tables.values()], weights)
        self._stretches = view_dense_stretches(weights, self.layout, tables) or [weights[:0]]  # all but the tables
        self._count_bytes = len(self.tables) * torch.int64.itemsize
        self.head_bytes = self._count_bytes + sum(stretch.nbytes for stretch in self._stretches)
        earlier = layout_of_shard(whole_layout, 0, shard.start)  # the part of the model that earlier shards hold
        # If earlier shards hold n rows of a table, this shard's row 0 is the table's row n.
        self._first_rows = {slot.name: _shape_as_rows(slot).shape[0] for slot in earlier if slot.name in tables}
        # `_dense` locates this shard in the model's dense gradient, which is a flat vector without the tables.
        dense_start = sum(slot.stop - slot.start for slot in earlier if slot.name not in tables)
        self._dense = slice(dense_start, dense_start + sum(map(len, self._stretches)))

    def pack_gradient(self, dense: torch.Tensor, rows: dict[str, Rows]) -> tuple[torch.Tensor, torch.Tensor]:
        """Return the head and the rows of a push, given the whole model's dense gradient and its coalesced rows."""
        return self._pack(dense[self._dense], [self._cut_rows(name, rows[name]) for name in self.tables])

    def pack_weights(self, indices: Sequence[torch.Tensor]) -> tuple[torch.Tensor, torch.Tensor]:
        """Return the head and the rows of an answer, given the sorted indices of the rows of each table."""
        rows = []
        for table, index in zip(self.tables.values(), indices, strict=True):
            rows.append(make_rows(index, table.index_select(0, index), table.shape, is_coalesced=True))
        return self._pack(torch.cat(self._stretches), rows)

    def unpack_head(self, head: torch.Tensor) -> tuple[list[int], torch.Tensor]:
        """Return the numbers of rows in a head, and its dense values."""
        counts, dense = split_bytes(head, self._count_bytes)
        return counts.view(torch.int64).tolist(), dense.view(self.weights.dtype)

    def write_weights(self, dense: torch.Tensor, rows: Sequence[Rows]) -> None:
        """Write the contents of an answer into the weights."""
        for stretch, values in zip(self._stretches, dense.split(list(map(len, self._stretches))), strict=True):
            stretch.copy_(values)
        for table, new in zip(self.tables.values(), rows, strict=True):
            assert new is not None  # only a gradient can be None
            table.index_copy_(0, new._indices()[0], new._values())

    def _pack(self, dense: torch.Tensor, rows: Sequence[Rows]) -> tuple[torch.Tensor, torch.Tensor]:
        counts = dense.new_tensor(count_rows(rows), dtype=torch.int64)
        return join_bytes(counts, dense), self.row_format.pack(rows)

    def _cut_rows(self, name: str, rows: Rows) -> Rows:
        """Return the rows of a table's gradient that lie in this shard."""
        shape = self.tables[name].shape
        if rows is None or rows.shape == shape:  # the table has no gradient, or lies wholly in this shard
            return rows
        indices = rows._indices()[0] - self._first_rows.get(name, 0)  # sorted; this shard has 0 .. shape[0] - 1
        begin, end = torch.searchsorted(indices, indices.new_tensor([0, shape[0]])).tolist()
        return make_rows(indices[begin:end], rows._values()[begin:end], shape, is_coalesced=True)


def _shape_as_rows(slot: Slot) -> Slot:
    """Give a slot that holds some rows of a table the shape of these rows."""
    row = slot.shape[1:]
    return slot._replace(shape=torch.Size([(slot.stop - slot.start) // row.numel(), *row]))
