"""Parts of a batch that are objects, such as a `PackedSequence`, a dataclass or the `Batch` of PyTorch Geometric.

Such an object reaches the model as the user's `collate_fn` has made it. Nothing is known about where its samples lie,
so it is never cut: each worker and each micro-batch collates its own samples. The same holds for a batch that is
nested in an unusual way, and so ends with a `Nesting`.
"""

import copy
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, is_dataclass
from numbers import Number
from types import FunctionType, MethodType, ModuleType
from typing import Any, Self, override

import numpy as np
import torch
from torch import nn
from torch.nn.utils.rnn import PackedSequence
from torch.utils.data import Dataset

from harness.environment.torch_private import TreeSpec, tree_leaves
from harness.errors import Unfit

_PLAIN = (str, bytes, Number, np.ndarray, type(None))
_SHARED = (type, FunctionType, MethodType, ModuleType, nn.Module, Dataset)  # a batch only refers to these


@dataclass(frozen=True)
class ObjectRow:
    """An object among the rows of a batch. It moves and copies like a tensor, and has no dimension of samples."""

    value: Any
    shape = torch.Size()
    layout = None
    dtype = None

    @property
    def nbytes(self) -> int:
        """The size of the object's tensors."""
        return sum(tensor.numel() * tensor.element_size() for tensor in find_tensors(self.value))

    @property
    def is_cpu(self) -> bool:
        """Whether all of the object's tensors are on the CPU."""
        return all(tensor.is_cpu for tensor in find_tensors(self.value))

    def to(self, device: torch.device) -> ObjectRow:
        """Move the object to a device by its own method `to`, or else tensor by tensor."""
        if not callable(getattr(self.value, "to", None)):
            return ObjectRow(map_tensors(lambda tensor: tensor.to(device), self.value))
        moved = self.value.to(device)
        return self if moved is None else ObjectRow(moved)

    def cpu(self) -> ObjectRow:
        """Move the object to the CPU."""
        return self.to(torch.device("cpu"))

    def clone(self) -> ObjectRow:
        """Return a copy that a forward pass may change."""
        return ObjectRow(map_tensors(torch.clone, self.value))


@dataclass(frozen=True)
class Nesting(ObjectRow):
    """The last row of a batch that is not nested as its dataset's first batch is. It says how to nest the other rows.

    A batch may have a tensor for each sample, an optional key, or keys in another order. The position of a row then
    says nothing about its meaning. Other batches need no such row, so they can be sent and cut as plain tensors.
    """

    value: TreeSpec
    nbytes = 0
    is_cpu = True

    @override
    def to(self, device: torch.device) -> Self:
        return self

    @override
    def clone(self) -> Self:
        return self


def has_own_nesting(rows: Sequence[Any] | None) -> bool:
    """Return whether the rows of a batch end with a `Nesting`."""
    return isinstance(rows, tuple | list) and len(rows) > 0 and type(rows[-1]) is Nesting


def is_batch_object(value: Any) -> bool:
    """Return whether a value is an object that holds data, rather than a tensor or a plain container of tensors."""
    if isinstance(value, (torch.Tensor, *_PLAIN)) or type(value) in (tuple, list, dict):
        return False
    has_to = callable(getattr(value, "to", None))
    leaves = tree_leaves(value)
    if len(leaves) == 1 and leaves[0] is value:  # torch's pytree cannot look into this class
        return has_to or is_dataclass(value) or bool(find_tensors(value))
    has_other_parts = not all(isinstance(leaf, torch.Tensor | np.ndarray) for leaf in leaves)
    return isinstance(value, PackedSequence) or (has_to and has_other_parts)


def wrap_object(value: Any, dtype: torch.dtype) -> ObjectRow:
    """Return an object as a row, with its floating-point tensors in `dtype`."""
    if any(tensor.is_floating_point() and tensor.dtype != dtype for tensor in find_tensors(value)):
        value = map_tensors(lambda tensor: tensor.to(dtype) if tensor.is_floating_point() else tensor, value)
    return ObjectRow(value)


def unwrap_row(row: Any) -> Any:
    """Return the object of an `ObjectRow`, and any other row as it is."""
    return row.value if type(row) is ObjectRow else row


def refuse_objects(rows: Sequence[Any]) -> None:
    """Refuse an object or a `Nesting` among rows, for code that must know their shapes in advance or cut them."""
    if has_own_nesting(rows):
        fix = "let problem.collate_fn return the same tensors in the same order for every batch"
        raise Unfit(f"batches differ in their keys or their number of tensors, which must be known in advance: {fix}")
    for row in rows:
        if isinstance(row, ObjectRow):
            cause = f"a batch has an object of the class {type(row.value).__name__}"
            fix = "let problem.collate_fn return padded tensors"
            raise Unfit(f"{cause}, whose shapes are not known in advance and which cannot be cut into samples: {fix}")


def find_tensors(value: Any) -> list[torch.Tensor]:
    """Return the tensors in the items and attributes of a value, however deeply they are nested."""
    return [part for part in _walk(value, set()) if isinstance(part, torch.Tensor)]


def map_tensors(function: Callable[[torch.Tensor], torch.Tensor], value: Any) -> Any:
    """Return a deep copy of a value, with the function's result in place of each tensor."""
    replacements = {}  # by the id of the original
    for part in _walk(value, set()):
        replacements[id(part)] = function(part) if isinstance(part, torch.Tensor) else part
    return copy.deepcopy(value, replacements)


def _walk(value: Any, visited_ids: set[int]) -> Iterator[Any]:
    """Yield the tensors in a value, and the objects that a copy of it must share."""
    if isinstance(value, _PLAIN) or id(value) in visited_ids:
        return
    visited_ids.add(id(value))
    if isinstance(value, (torch.Tensor, *_SHARED)):
        yield value
        return
    for part in _list_parts(value):
        yield from _walk(part, visited_ids)


def _list_parts(value: Any) -> list[Any]:
    items: Iterable[Any] = value if isinstance(value, list | tuple) else ()  # the attributes are added below
    if isinstance(value, Mapping):
        items = value.values()
    slots = [name for kind in type(value).__mro__ for name in vars(kind).get("__slots__", ())]
    return [*items, *getattr(value, "__dict__", {}).values(), *(getattr(value, name, None) for name in slots)]
