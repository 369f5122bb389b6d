"""Counts the rows of an operator: how often a CPU begins its inner loop, which costs as much as dozens of elements.

An elementwise operator joins dimensions as long as all its tensors have even strides across them (torch's
`TensorIteratorBase::coalesce_dimensions`). Whole tensors are therefore one row, while slices and broadcast tensors may
have many. Other operators, such as softmax and attention, go along the last dimension of their first argument.
"""

from collections.abc import Sequence
from functools import cache, lru_cache
from math import prod
from typing import Any

import torch

ELEMENTWISE = "elementwise"
_JOIN = ("cat", "stack")
_COPY = ("_to_copy", "clone", "copy_", *_JOIN)

Layout = tuple[Sequence[int], Sequence[int]]  # shape and strides


@cache
def kind(operator: Any) -> str:
    """Return `ELEMENTWISE` for elementwise operators and copies, and torch's name for others."""
    name = operator.overloadpacket.__name__
    return ELEMENTWISE if torch.Tag.pointwise in operator.tags or name in _COPY else name


def count(operator: Any, inputs: tuple, output: Any) -> int:
    """Return the rows of a call; 0 if it has no dense tensors."""
    dense = [argument for argument in inputs if _is_dense(argument)]
    if kind(operator) != ELEMENTWISE:
        return prod(dense[0].shape[:-1]) if dense else 0
    if not _is_dense(output):
        return 0
    if operator.overloadpacket.__name__ not in _JOIN:
        return _count_elementwise_rows(*[(tensor.shape, tensor.stride()) for tensor in (output, *dense)])
    parts = [part for part in inputs[0] if part.numel()]  # `cat` and `stack` copy each part into a slice of the output
    strides = list(output.stride())
    if operator.overloadpacket.__name__ == "stack":
        del strides[inputs[1] if len(inputs) > 1 else 0]  # the parts lack the new dimension
    return sum(_count_elementwise_rows((part.shape, tuple(strides)), (part.shape, part.stride())) for part in parts)


def _is_dense(value: Any) -> bool:
    return isinstance(value, torch.Tensor) and value.layout is torch.strided and not value.is_nested


@lru_cache(4096)
def _count_elementwise_rows(output: Layout, *inputs: Layout) -> int:
    """Return the rows of an elementwise operator, which goes through its output in the order of memory."""
    shape, strides = output
    dims = [dim for dim in range(-len(shape), 0) if shape[dim] > 1]
    dims.sort(key=lambda dim: strides[dim])
    row_length = 1
    for dim in dims:  # from the innermost outwards, a dimension joins the row if it continues the row in all tensors
        if any(_get_stride(layout, dim) != row_length * _get_stride(layout, dims[0]) for layout in (output, *inputs)):
            break
        row_length *= shape[dim]
    return prod(shape) // row_length


def _get_stride(layout: Layout, dimension: int) -> int:
    """Return the stride of a dimension that is counted from the end; 0 if the tensor is broadcast along it."""
    shape, strides = layout
    return strides[dimension] if -dimension <= len(shape) and shape[dimension] > 1 else 0
