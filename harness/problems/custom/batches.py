"""Reads batches of a map-style dataset, and splits each into the arguments of the model and the target of the loss."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from numbers import Number
from typing import Any

import numpy as np
import torch
from torch.utils.data import IterableDataset, default_collate

from harness.environment.torch_private import tree_leaves, tree_map
from harness.errors import UserError, require
from harness.inspection.own_generators import generators_in_use, reseed_
from harness.problems.custom.targets import reported
from harness.state.random_streams import forked_generators

_TARGETS = ("label", "labels", "target", "targets", "y")  # usual keys of the target
_PROBED = 32  # samples that show whether the dataset draws from a generator of its own


@dataclass(frozen=True)
class Batches:
    """The batches of one dataset.

    Args:
        field: the setting that names the dataset.
        collate_fn: makes a batch of a list of samples; None to stack them.
        inputs: the keys or positions of the model's arguments in a batch; empty for all but the target and text.
        target: the key or position of the target; None for the last position or a usual key.
        dtype: floating-point data are converted to it.
    """

    dataset: Any
    field: str
    collate_fn: Callable | None
    inputs: Sequence[int | str]
    target: int | str | None
    dtype: torch.dtype

    def __post_init__(self) -> None:
        kind = type(self.dataset)
        is_map = hasattr(kind, "__len__") and hasattr(kind, "__getitem__") and not issubclass(kind, IterableDataset)
        require(is_map, self.field, "must be a map-style dataset, with __len__ and __getitem__", kind.__name__)
        require(len(self.dataset) > 0, self.field, "must have at least one sample", 0)

    def read(self, indices: list[int]) -> tuple[tuple, dict[str, Any], Any]:
        """Return the model's positional arguments, its keyword arguments, and the target; all leaves are tensors."""
        reseed_(self._generators)
        return self._read(indices)

    @cached_property
    def _generators(self) -> list[Any]:
        probed = [[number * len(self.dataset) // _PROBED] for number in range(_PROBED)]
        with forked_generators(0):
            return generators_in_use((self.dataset, self.collate_fn), lambda: [*map(self._read, probed)])

    def _read(self, indices: list[int]) -> tuple[tuple, dict[str, Any], Any]:
        with reported(f"a sample of {self.field} cannot be read", "correct the dataset or its files"):
            at_once = getattr(self.dataset, "__getitems__", None)
            samples = at_once(indices) if at_once else [self.dataset[index] for index in indices]
        fix = "name a problem.collate_fn that makes tensors of a list of samples"
        with reported(f"the samples of {self.field} do not form a batch", fix):
            if self.collate_fn:
                inputs, target = self._split(self.collate_fn(samples))
            else:
                inputs, target = default_collate([_with_arrays(self._split(sample)) for sample in samples])
        inputs, target = tree_map(self._tensor, (inputs, target))
        by_name = len(inputs) > 1 and all(isinstance(key, str) for key in inputs)
        return ((), inputs, target) if by_name else (tuple(inputs.values()), {}, target)

    def _split(self, sample: Any) -> tuple[dict, Any]:
        """Return the inputs, by key or position, and the target of a sample or a batch."""
        if isinstance(sample, Mapping):
            parts, usual = dict(sample), [key for key in _TARGETS if key in sample]
        else:
            parts = dict(enumerate(sample if isinstance(sample, tuple | list) else [sample]))
            usual = [*parts][-1:]
        target = usual[0] if self.target is None and len(usual) == 1 else self.target
        inputs = self.inputs or [key for key, part in parts.items() if key != target and not _is_text(part)]
        if target not in parts or not inputs or not parts.keys() >= {*inputs}:
            field, value = ("problem.inputs", inputs) if target in parts else ("problem.target", target)
            require(False, field, f"must name a part of a sample ({', '.join(map(str, parts))})", value)
        return {key: parts[key] for key in inputs}, parts[target]

    def _tensor(self, value: Any) -> torch.Tensor:
        if isinstance(value, np.ndarray):
            value = torch.from_numpy(value.copy())
        if not isinstance(value, torch.Tensor):
            fix = "convert it to a tensor, or choose other parts with problem.inputs and problem.target"
            raise UserError(f"a batch of {self.field} has the {type(value).__name__} {value!r:.40}: {fix}")
        if value.is_floating_point():
            return value.to(self.dtype)
        return value.long() if value.dtype in (torch.int16, torch.int32, torch.uint16, torch.uint32) else value


def _is_text(part: Any) -> bool:
    return not isinstance(part, torch.Tensor | np.ndarray) and all(isinstance(each, str) for each in tree_leaves(part))


def _with_arrays(value: Any) -> Any:
    """Turn lists of numbers into arrays, which torch would transpose, and copy arrays, which may be flipped views."""
    if isinstance(value, np.ndarray) or _is_numbers(value):
        return np.array(value)
    if isinstance(value, Mapping):
        return {key: _with_arrays(item) for key, item in value.items()}
    return type(value)(map(_with_arrays, value)) if type(value) in (tuple, list) else value


def _is_numbers(value: Any) -> bool:
    return isinstance(value, list) and all(isinstance(item, Number) or _is_numbers(item) for item in value)
