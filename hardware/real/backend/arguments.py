"""Inspects the tensors that a real process group gets."""

from collections.abc import Iterable
from typing import Any

from torch import Tensor


def count_bytes(tensors: Iterable[Tensor]) -> int:
    """Return the size of tensors. A sparse tensor counts with its indices, and with each index once."""
    return sum([_count_sparse_bytes(tensor) if tensor.is_sparse else tensor.nbytes for tensor in tensors])


def _count_sparse_bytes(tensor: Tensor) -> int:
    merged = tensor.detach().coalesce()  # gloo does the same before it sends
    return merged.indices().nbytes + merged.values().nbytes


def is_on_cpu(value: Any) -> bool:
    """Return whether a tensor, or any tensor in nested lists, is on the CPU."""
    if isinstance(value, list | tuple):
        return any(map(is_on_cpu, value))
    return isinstance(value, Tensor) and value.is_cpu
