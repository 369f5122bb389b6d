"""Top-k in blocks, as in DeMo (Peng et al., arXiv:2411.19870) and SparseLoCo (Sarfi et al., arXiv:2508.15706).

    for every tensor:
        e  <-  beta e + x                                                     error feedback
        cut e into blocks of up to 64 x 64                                    DeMo: and take the DCT of each
        send the k entries of largest magnitude of each block                 SparseLoCo: quantized (`bins.py`)
        e  <-  e - what was sent
    receivers average each entry over the workers that sent it, or over all   DeMo: and take the inverse DCT

A side of a block is the largest divisor of the tensor's dimension up to 64. A tensor with more than two dimensions
is flattened from dimension 1 on. With send/recv, a block is 64 x 64 consecutive elements.

Both authors' codes cut a vector into blocks of up to 64. DeMo's sends k entries of each, as `dct` does. SparseLoCo's
sends a fraction of every small block, as `same_fraction` does; a model of 50 weights then sends one in each round.
Without these two settings, a block of a vector has up to 64 * 64 elements, and every block sends k.

An index has 12 bits. SparseLoCo's authors entropy-code the indices, to 8.9 bits at k = 32 and 6.6 at k = 128. DeMo's
code sends int64.

So for 512M parameters our messages have 7.0 MB at k = 32 and 28.0 MB at k = 128, where SparseLoCo's table 1 has 5.45
and 17.21 MB.

We also deviate from DeMo in that e adds up gradients, not gradients times the learning rate. That is the same only at a
constant learning rate.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from typing import Annotated, Literal, override

import torch

from algorithms.parts.compression.bins import dequantize_bins, quantize_to_bins, quantized_bytes
from algorithms.parts.compression.bits import pack_bits, unpacked_rows, viewed_rows
from algorithms.parts.compression.buckets import PIECE, cut_shapes
from algorithms.parts.compression.compressor import Compressor
from algorithms.parts.compression.pieces import PerTensor
from algorithms.parts.sums import find_sum_dtype
from harness.errors import require
from harness.rules import Count, Why, Within


@dataclass(frozen=True)
class BlockTopK(PerTensor):
    """Sends the entries of largest magnitude of each block of each tensor.

    Args:
        block_size: the longest side of a block.
        k: the number of entries that are sent from a full block.
        same_fraction: whether a smaller block sends the same fraction of its entries (at least one) instead of k.
        bits: the number of bits to which the sent values are quantized; None to send them in their dtype.
        dct: whether to send coefficients of each block's orthonormal DCT-II.
        mean_over: whether an entry's sum is divided by the number of all workers, or by the number of its senders.
    """

    block_size: Annotated[int, Within(1, 64), Why("an index in a block has 12 bits")]
    k: Count
    same_fraction: bool
    bits: Literal[2, 4, 8] | None
    dct: bool
    mean_over: Literal["workers", "senders"]

    @override
    def check_send_recv(self, algorithm: str) -> None:
        rule = f"must be workers with algorithm={algorithm}, whose receivers decode each message by itself"
        require(self.mean_over == "workers", "algorithm.compression.mean_over", rule, self.mean_over)

    @override
    def require_gathering(self) -> Compressor:
        rule = "must be workers unless algorithm/combining=mean, since the rule takes the place of that mean"
        require(self.mean_over == "workers", "algorithm.compression.mean_over", rule, self.mean_over)
        return super().require_gathering()

    @override
    def _list_pieces(self, size: int, shapes: Sequence[torch.Size] | None = None) -> Sequence[torch.Size]:
        if shapes is not None:
            return shapes
        # A flat vector is cut into full blocks, then a block of the remaining rows, then the remaining elements.
        side = self.block_size
        num_blocks, rest = divmod(size, side**2)
        stacks = cut_shapes(num_blocks, most=PIECE // side**2)  # the full blocks, in stacks of at most PIECE elements
        full = [torch.Size([stack_blocks * side, side]) for (stack_blocks,) in stacks]
        return [*full, torch.Size([rest // side, side]), torch.Size([rest % side])]

    @override
    def _num_bytes(self, piece: torch.Tensor) -> int:
        return sum(self._count_part_bytes(piece))

    @override
    def _encode(self, piece: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        """Return a message: the selected values, then the low 8 bits of their indices, then the high 4 bits."""
        blocks = self._view_blocks(piece)
        if self.dct:
            blocks = _make_dct(blocks.shape[-2], piece) @ blocks @ _make_dct(blocks.shape[-1], piece).T
        rows = blocks.reshape(-1, blocks.shape[-2] * blocks.shape[-1])  # (blocks, entries)
        _, k = self._count_sent(piece)
        indices = rows.abs().topk(k, sorted=False).indices
        values = rows.gather(1, indices).view(-1)
        indices = indices.view(-1)
        sent = values.view(torch.uint8) if self.bits is None else quantize_to_bins(values, self.bits)
        return torch.cat([sent, (indices & 255).to(torch.uint8), pack_bits(indices >> 8, 4)])

    @override
    def _decode(self, message: torch.Tensor, template: torch.Tensor) -> torch.Tensor:
        return self._decode_mean(message[None], template)

    @override
    def _decode_mean(self, messages: torch.Tensor, template: torch.Tensor) -> torch.Tensor:
        values, indices = self._read_entries(messages, template)
        shape = self._view_blocks(template).shape
        values = values.to(find_sum_dtype(template.dtype))
        rows = template.new_zeros(len(values), shape[-2] * shape[-1])  # (blocks, entries)
        if len(messages) > 1:  # all values with the same index become their mean, so `scatter_` may keep any of them
            over_all = self.mean_over == "workers"
            divisor = len(messages) if over_all else _sum_by_index(torch.ones_like(values), indices, rows)
            values = _sum_by_index(values, indices, rows) / divisor
        blocks = rows.scatter_(1, indices, values.to(template.dtype)).view(shape)
        if self.dct:
            blocks = _make_dct(shape[-2], template).T @ blocks @ _make_dct(shape[-1], template)
        return blocks.transpose(1, 2).reshape(template.shape)  # undoes `_view_blocks`

    def _read_entries(self, messages: torch.Tensor, template: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Return the values and the indices in messages, each of shape (blocks, senders * k)."""
        num_blocks, k = self._count_sent(template)
        sent, low, high = messages.split(self._count_part_bytes(template), dim=1)
        size = num_blocks * k
        if self.bits is None:
            values = viewed_rows(sent, template.dtype)
        else:
            values = dequantize_bins(sent, size, self.bits, template.dtype)
        indices = (unpacked_rows(high, bits=4, size=size).long() << 8) | low  # (senders, blocks * k), like `values`

        def group_by_block(entries: torch.Tensor) -> torch.Tensor:
            return entries.view(-1, num_blocks, k).transpose(0, 1).reshape(num_blocks, -1)

        return group_by_block(values), group_by_block(indices)

    def _find_grid(self, piece: torch.Tensor) -> tuple[int, int, int, int]:
        """Return (blocks down the tensor, rows per block, blocks across the tensor, columns per block)."""
        is_matrix = piece.shape[1:].numel() > 1  # a vector, or a single column, counts as one row
        height = len(piece) if is_matrix else 1
        width = piece.numel() // height
        has_long_blocks = height == 1 and not (self.dct or self.same_fraction)  # see the module's docstring
        rows = _find_block_side(height, self.block_size)
        columns = _find_block_side(width, self.block_size ** (2 if has_long_blocks else 1))
        return height // rows, rows, width // columns, columns

    def _view_blocks(self, piece: torch.Tensor) -> torch.Tensor:
        """Return a view of shape (blocks down, blocks across, rows of a block, columns of a block)."""
        down, rows, across, columns = self._find_grid(piece)
        return piece.view(down, rows, across, columns).transpose(1, 2)

    def _count_sent(self, piece: torch.Tensor) -> tuple[int, int]:
        """Return the number of blocks, and the number of entries that are sent from each block."""
        down, rows, across, columns = self._find_grid(piece)
        k = max(1, round(self.k * rows * columns / self.block_size**2)) if self.same_fraction else self.k
        return down * across, min(k, rows * columns)

    def _count_part_bytes(self, piece: torch.Tensor) -> list[int]:
        """Return the sizes in bytes of a message's values, of the low 8 bits of its indices, and of the high 4 bits."""
        size = math.prod(self._count_sent(piece))
        values = size * piece.element_size() if self.bits is None else quantized_bytes(size, self.bits, piece.dtype)
        return [values, size, math.ceil(size / 2)]


@cache
def _find_block_side(length: int, most: int) -> int:
    """Return the side of a block: the largest divisor of a length that does not exceed a limit.

    >>> _find_block_side(128, 64), _find_block_side(100, 64), _find_block_side(10, 64)
    (64, 50, 10)
    """
    return max(side for side in range(1, most + 1) if length % side == 0)


def _make_dct(size: int, template: torch.Tensor) -> torch.Tensor:
    """Return the matrix of the orthonormal DCT-II, with one frequency in each row."""
    index = torch.arange(size, dtype=find_sum_dtype(template.dtype), device=template.device)
    matrix = torch.outer(index * (math.pi / size), index + 0.5).cos_()
    return torch.nn.functional.normalize(matrix, dim=1).to(template.dtype)


def _sum_by_index(values: torch.Tensor, indices: torch.Tensor, rows: torch.Tensor) -> torch.Tensor:
    """Return for each value the sum of all values in its row that have the same index, added in a fixed order."""
    total = torch.zeros_like(rows, dtype=values.dtype)
    if total.is_cuda:  # on a GPU `scatter_add_` uses atomics, so workers would round differently
        total.index_put_((torch.arange(len(total), device=total.device)[:, None], indices), values, accumulate=True)
    else:
        total.scatter_add_(1, indices, values)
    return total.gather(1, indices)
