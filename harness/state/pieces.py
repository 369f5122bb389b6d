"""Describes a shard as rectangular slices of the unsharded tensor, so that any layout can be saved and joined."""

from collections.abc import Iterator, Sequence
from itertools import product
from math import prod
from typing import NamedTuple

import torch


class Piece(NamedTuple):
    """A rectangular slice (box) of an unsharded tensor, like a chunk of `torch.distributed.checkpoint`.

    Args:
        offsets: the index of the piece's first element in the unsharded tensor.
        values: a view of the rank's own tensor, with as many dimensions as the unsharded one.
    """

    offsets: tuple[int, ...]
    values: torch.Tensor

    def of(self, full: torch.Tensor) -> torch.Tensor:
        """Return the view of an unsharded tensor that corresponds to this piece."""
        return full[tuple(slice(at, at + size) for at, size in zip(self.offsets, self.values.shape, strict=True))]


def pieces_of(local: torch.Tensor, indices: Sequence[Sequence[range]], elements: range | None = None) -> list[Piece]:
    """Return the non-empty pieces of a shard.

    Args:
        indices: for each dimension, the ranges of the unsharded tensor that are concatenated in the shard.
        elements: the range of flat indices that the rank holds, if it has only a part of the shard; `local` is then
            flat.

    >>> [piece.offsets for piece in pieces_of(torch.zeros(4), [[range(2, 4)], [range(3)]], range(1, 5))]
    [(2, 1), (3, 0)]
    """
    shape = [sum(map(len, ranges)) for ranges in indices]
    # First cut the rank's elements into boxes of the shard. Then cut each box where two concatenated ranges meet.
    boxes = [Piece((0,) * len(shape), local)] if elements is None else _cut_into_boxes(local, shape, elements.start)
    pieces = []
    for box in boxes:
        sides = zip(indices, box.offsets, box.values.shape, strict=True)
        overlaps_by_dim = [_list_overlaps(ranges, start, size) for ranges, start, size in sides]
        for overlaps in product(*overlaps_by_dim):
            offsets = tuple(offset for offset, _ in overlaps)
            slices = tuple(box_slice for _, box_slice in overlaps)
            pieces.append(Piece(offsets, box.values[slices]))
    return [piece for piece in pieces if piece.values.numel()]


def _cut_into_boxes(flat: torch.Tensor, shape: Sequence[int], start: int) -> list[Piece]:
    """Cut a tensor's elements from flat index `start` on into the rest of a row, whole rows, and a row's beginning."""
    if not len(flat):
        return []
    if not shape:  # a scalar
        return [Piece((), flat.view(()))]
    width = prod(shape[1:])
    row, column = divmod(start, width)
    if column or len(flat) < width:  # a part of one row is cut along the next dimension
        count = min(len(flat), width - column)
        boxes_in_row = _cut_into_boxes(flat[:count], shape[1:], column)
        first = [Piece((row, *box.offsets), box.values[None]) for box in boxes_in_row]
    else:
        count = len(flat) // width * width  # the elements of all whole rows
        first = [Piece((row, *(0 for _ in shape[1:])), flat[:count].view(-1, *shape[1:]))]
    return first + _cut_into_boxes(flat[count:], shape, start + count)


def _list_overlaps(ranges: Sequence[range], start: int, size: int) -> Iterator[tuple[int, slice]]:
    """Yield a box's overlap with each range of a dimension: the unsharded index, and the slice of the box."""
    position = 0  # the index in the shard at which `span` begins; `start`, `begin` and `end` index the shard too
    for span in ranges:
        begin = max(start, position)
        end = min(start + size, position + len(span))
        if begin < end:
            yield span.start + begin - position, slice(begin - start, end - start)
        position += len(span)
