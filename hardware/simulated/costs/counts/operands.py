"""The tensors that a torch operator reads and writes, and their sizes."""

from collections.abc import Iterable, Mapping
from math import prod
from typing import Any

import torch

from hardware.simulated.torch_tools.operators import LIKE, NEW, OVERWRITE, PICK, effects


def tensors_read(operator: Any, name: str, inputs: tuple, options: Mapping[str, Any]) -> dict[int, torch.Tensor]:
    """Return the tensors that a call reads, by their ids. A table from which it picks rows is left out."""
    if name in LIKE or name in NEW:  # such as `zeros_like` and `new_ones`, which read no values
        return {}
    first = 1 if name in PICK or name in OVERWRITE else 0  # skip the table of `embedding`, or the target of `copy_`
    _, filled = effects(operator)  # the `out=` arguments, which are written and not read
    return tensors((*inputs[first:], *[value for option, value in options.items() if option not in filled]))


def tensors_written(operator: Any, inputs: tuple, options: Mapping[str, Any], output: Any) -> dict[int, torch.Tensor]:
    """Return the tensors that a call returns, and those that it writes in place."""
    writes, _ = effects(operator)
    if not writes:
        return tensors((output,))
    arguments = (*enumerate(inputs), *options.items())
    return tensors((output, *[value for place, value in arguments if place in writes]))


def nbytes(found: Mapping[int, torch.Tensor]) -> int:
    """Return the bytes of all these tensors together."""
    return sum([tensor.nbytes for tensor in found.values()])


def distinct_bytes(tensor: torch.Tensor) -> int:
    """Return the bytes of a tensor's distinct elements: an expanded dimension counts once."""
    if 0 not in (strides := tensor.stride()) or not tensor.numel():
        return tensor.nbytes
    return tensor.itemsize * prod([size for size, stride in zip(tensor.shape, strides, strict=True) if stride])


def shapes(arguments: Iterable) -> tuple:
    """Return the arguments with shapes in place of tensors and tuples in place of lists."""
    described: list[Any] = []
    for leaf in arguments:
        if isinstance(leaf, torch.Tensor):
            described.append(leaf.shape)
        else:
            described.append(shapes(leaf) if isinstance(leaf, list | tuple) else leaf)
    return tuple(described)


def tensors(tree: Iterable) -> dict[int, torch.Tensor]:
    """Return the tensors among arguments and in their lists, by their ids. A sparse one gives values and indices."""
    by_id: dict[int, torch.Tensor] = {}
    for leaf in tree:
        if isinstance(leaf, torch.Tensor):
            parts = (leaf,) if leaf.layout is torch.strided else _list_sparse_parts(leaf)
            for part in parts:
                by_id[id(part)] = part
        elif isinstance(leaf, list | tuple):
            by_id |= tensors(leaf)
    return by_id


def _list_sparse_parts(sparse: torch.Tensor) -> tuple[torch.Tensor, ...]:
    if sparse.layout is torch.sparse_coo:
        return sparse._values(), sparse._indices()
    if sparse.layout in (torch.sparse_csr, torch.sparse_bsr):
        return sparse.values(), sparse.crow_indices(), sparse.col_indices()
    return sparse.values(), sparse.ccol_indices(), sparse.row_indices()
