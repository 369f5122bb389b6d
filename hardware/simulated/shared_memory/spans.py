"""Finds the cache lines under a view of a shared model."""

from collections.abc import Mapping

import numpy as np
import torch

PickedRows = Mapping[torch.Tensor, np.ndarray]  # the rows that an operator touches, for each table that it picks from


def list_spans(view: torch.Tensor, rows: np.ndarray | None, first_line: int, line_bytes: int) -> list[tuple[int, int]]:
    """Return the range of lines from a view's first element to its last, or such a range for each of some rows.

    A range includes the gaps of a strided view.

    Args:
        first_line: the line at which the view's storage begins.
    """
    if view.numel() == 0:
        return []
    reaches = [(size - 1) * stride for size, stride in zip(view.shape, view.stride(), strict=True)]
    reach = sum(reaches if rows is None else reaches[1:])  # elements from the first to the last of the view, or a row
    offset = int(view.storage_offset())
    starts = [offset] if rows is None else (offset + rows * view.stride(0)).tolist()
    first_bytes = [first_line * line_bytes + start * view.itemsize for start in starts]
    size_bytes = (reach + 1) * view.itemsize
    return [(first // line_bytes, (first + size_bytes - 1) // line_bytes + 1) for first in first_bytes]
