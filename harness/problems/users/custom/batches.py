"""Reads batches of a dataset, and splits each into the arguments of the model and the target of the loss.

    a sample                                             its loss
    (a, b, y)                                            loss(model(a, b), y)
    {"image": x, "label": y, "file": "a.png"}            loss(model(x), y), unless `forward` names `file` (texts.py)
    {"input_ids": a, "attention_mask": b, "labels": y}   loss(model(input_ids=a, attention_mask=b), y)
    an object with the attribute y, such as a graph      loss(model(graph), graph.y)
    any of these, with `inputs: whole`                   loss(model(batch), y)

The parts may be tensors, NumPy arrays, texts, numbers or lists of numbers. A `collate_fn` may also return objects that
hold tensors (harness/state/batch_objects.py), may leave numbers as they are, and may nest each batch in another way.
Floating-point data get `problem.dtype`, and integers of 16 or 32 bits become int64, except inside of objects.

Checks read two different samples, since a `collate_fn` may need pairs, and h5py refuses a repeated index.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property
from numbers import Number
from typing import Any, Self

import numpy as np
import torch
from torch.utils.data import IterableDataset, TensorDataset, default_collate

from harness.environment.torch_private import (
    TreeSpec,
    _disable_current_modes,
    tree_flatten,
    tree_leaves,
    tree_map,
    tree_unflatten,
)
from harness.errors import TwinclockError, UserError, require
from harness.inspection.own_generators import generators_in_use, reseed_
from harness.problems.named.targets import reported
from harness.problems.streams.samples import copied
from harness.problems.streams.stream import SHARE_INDICES, Stream
from harness.problems.users.custom.sample_users import UserPart
from harness.problems.users.custom.texts import Parameters, is_text, select_inputs
from harness.state.batch_objects import Nesting, ObjectRow, is_batch_object, wrap_object
from harness.state.random_streams import GeneratorStates, forked_generators

_TARGETS = ("label", "labels", "target", "targets", "y")  # usual keys of the target
_ABSENT = ObjectRow(None)  # the leaf for an optional part that a batch lacks
_LISTED = 8  # the most samples that an error message lists
_PROBED = 32  # the number of samples that are read to see whether the dataset has its own random generator

type _Flat = tuple[list[Any], TreeSpec]  # the leaves of a batch, and their nesting


@dataclass(frozen=True)
class Batches:
    """The batches of one dataset.

    Args:
        dataset: a map-style dataset, or the `Stream` of an iterable one.
        field: the setting that names the dataset.
        collate_fn: makes a batch of a list of samples; None to stack them.
        inputs: the keys, positions or attributes of the model's arguments in a batch; empty to pass everything except
            the target and the texts that `forward` does not name, or an object as a whole.
        target: the key, position or attribute of the target; None for the last position or a usual key.
        dtype: the dtype to which floating-point data are converted.
        has_own_loss: whether the model takes the target too, and returns the loss. Samples then need no target.
        user: the part that holds the sample's user, which is left out; None if there is none.
        read_parameters: returns the parameters of the model's `forward`. It is called only if samples have texts.
        passes_whole_batch: whether the model's only argument is the batch, as a DataLoader gives it.
    """

    dataset: Any
    field: str
    collate_fn: Callable | None
    inputs: Sequence[int | str]
    target: int | str | None
    dtype: torch.dtype
    has_own_loss: bool = False
    user: UserPart | None = None
    read_parameters: Callable[[], Parameters] = dict
    passes_whole_batch: bool = False

    def __post_init__(self) -> None:
        kind = type(self.dataset)
        is_map = hasattr(kind, "__len__") and hasattr(kind, "__getitem__") and not issubclass(kind, IterableDataset)
        rule = "must be a map-style dataset, with __len__ and __getitem__, or an IterableDataset, and no DataLoader"
        require(is_map, self.field, rule, kind.__name__)
        require(kind is Stream or len(self.dataset) > 0, self.field, "must have at least one sample", 0)

    def with_collate_fn(self, collate_fn: Callable) -> Self:
        """Return the batches of the same dataset, made by another `collate_fn`."""
        batches = replace(self, collate_fn=collate_fn)
        _ = batches._generators  # search for them now, and not on a worker's clock
        return batches

    def read(self, indices: list[int]) -> tuple[tuple, dict[str, Any], Any]:
        """Return the model's positional and keyword arguments, and the target. Leaves are tensors or `ObjectRow`s."""
        reseed_(self._generators)
        if not self.columns:
            return tree_unflatten(*self._read(indices))
        *arguments, target = self.read_columns(indices)
        return tuple(arguments), {}, target

    def read_from(
        self, read_samples: Callable[[list[int]], list[Any]], indices: list[int]
    ) -> tuple[tuple, dict[str, Any], Any]:
        """Do what `read` does, with another reader of the same stream."""
        reseed_(self._generators)
        return self.collate(read_samples(indices), indices)

    def read_leaves(self, indices: list[int], usual: TreeSpec) -> list[Any]:
        """Return the leaves of `read` as a flat list, and then their `Nesting` unless it is the usual one."""
        reseed_(self._generators)
        leaves, nesting = self._read(indices)
        is_usual = nesting == usual and not any(leaf is _ABSENT for leaf in leaves)
        return leaves if is_usual else [*leaves, Nesting(nesting)]

    def read_columns(self, indices: list[int]) -> list[torch.Tensor]:
        """Return the rows of the `columns`."""
        rows = torch.from_numpy(np.array(indices, np.int64))
        return [self._convert_leaf(column.index_select(0, rows)) for column in self.columns]

    @cached_property
    def columns(self) -> list[torch.Tensor]:
        """The inputs and then the target of a plain `TensorDataset`; empty if samples must be read one by one.

        Stacking single samples would take longer than the step of a small or sparse model.
        """
        if type(self.dataset) is not TensorDataset or self.collate_fn:
            return []
        inputs, target = self._split(self.dataset.tensors)
        columns = [*inputs.values(), target]
        return columns if all(map(_is_plain_tensor, columns)) else []

    @cached_property
    def _generators(self) -> list[Any]:
        """The random generators that the dataset and `collate_fn` own, and draw from while batches are read."""
        size = len(self.dataset)
        if isinstance(self.dataset, Stream):  # a stream's generators decide its order, which is the same on all ranks
            owners = [self.collate_fn]
            probed = [[0, 1 % size]] * _PROBED  # the indices of some batches of two
        else:
            owners = [self.dataset, self.collate_fn]
            starts = [number * (size - 1) // _PROBED for number in range(_PROBED)]
            probed = [[start, (start + 1) % size] for start in starts]  # such batches, spread over the dataset
        with forked_generators(0):
            return generators_in_use(owners, lambda: list(map(self._read, probed)))

    def collate(self, samples: list[Any], indices: list[int]) -> tuple[tuple, dict[str, Any], Any]:
        """Collate samples that were already read, as `read` does. An error names the sample that does not fit."""
        return tree_unflatten(*self._collate_flat(samples, indices))

    def _collate_flat(self, samples: list[Any], indices: list[int]) -> _Flat:
        try:
            return self._collate_and_split(samples)
        except UserError as error:
            raise self._blame_samples(indices) or error from error.__cause__

    def _read(self, indices: list[int]) -> _Flat:
        return self._collate_flat(self.read_samples(indices), indices)

    def read_samples(self, indices: list[int]) -> list[Any]:
        """Return samples as the dataset gives them. An error names the one that cannot be read."""
        read_many = getattr(self.dataset, "__getitems__", None)
        samples = []
        try:
            if read_many:
                return self._read_together(indices)
            for index in indices:
                samples.append(self.dataset[index])
            return samples
        except TwinclockError:
            raise
        except Exception:
            failed = indices if read_many else [indices[len(samples)]]
            if len(failed) > 1:  # read the samples one by one, so that the error names the bad one
                for index in failed:
                    self.read_samples([index])
            fix = "correct the dataset or its files"
            with reported(f"{_describe_samples(failed)} of {self.field} cannot be read", fix):
                raise

    def measure_sample(self, index: int) -> int:
        """Return the size of a sample as the dataset gives it: its numbers and its characters."""
        size = 0
        for leaf in tree_leaves(self.read_samples([index])):
            if isinstance(leaf, torch.Tensor | np.ndarray):
                size += math.prod(leaf.shape)
            else:
                size += len(leaf) if isinstance(leaf, str | bytes) else 1
        return size

    def _read_together(self, indices: list[int]) -> Any:
        """Call `__getitems__` with each index once. A batch that spans two epochs can repeat one, which h5py refuses.

        A dataset that augments, or that returns a finished batch, may give another batch for fewer indices. So it
        gets the repeated indices too, unless it refuses them.
        """
        read_many = self.dataset.__getitems__
        if len(set(indices)) == len(indices) or isinstance(self.dataset, Stream):
            return read_many(indices)
        distinct = sorted(set(indices))
        if len(self.dataset) > 1 and not self._generators:  # finding the generators of one sample would lead back here
            generators = GeneratorStates.now()
            samples = read_many(list(distinct))
            is_batch = self.collate_fn and _has_rows(samples, len(distinct))
            if _is_list_of_samples(samples, len(distinct)) and not is_batch and not generators.have_advanced():
                return _repeat_samples(samples, distinct, indices)
            generators.restore()
        with suppress(Exception):  # if the cause is not the repeated index, the next call fails too
            return read_many(indices)
        return _repeat_samples(read_many(list(distinct)), distinct, indices)

    def _blame_samples(self, indices: list[int]) -> UserError | None:
        """Narrow a failing batch down to one sample, two samples or all of them, and return that part's error."""
        singles = [] if self.collate_fn else [[index] for index in indices]  # a `collate_fn` may need two samples
        pairs = [[indices[0], index] for index in indices[1:]]
        if len(indices) > 1 and all(map(self._try_collating, singles)):  # if every sample fails, none is to blame
            singles = []
        for part in (*singles, *pairs, indices):
            if error := self._try_collating(part):
                return UserError(f"in {_describe_samples(part)} of {self.field}, {error}")
        return None

    def _try_collating(self, indices: list[int]) -> UserError | None:
        samples = self.read_samples(indices)  # read the samples again, since `collate_fn` may have changed them
        try:
            self._collate_and_split(samples)
        except UserError as error:
            return error
        return None

    def _collate_and_split(self, samples: list[Any]) -> _Flat:
        setting = "test_collate_fn" if self.field.endswith("test_dataset") else "collate_fn"
        fix = f"correct the data, or name a problem.{setting} that makes tensors of a list of such samples"
        with reported("the values do not form a batch", fix):
            if self.collate_fn:
                is_kept = isinstance(self.dataset, Stream)  # a stream keeps its samples, which may be read again
                inputs, target = self._split(self.collate_fn(_copy_samples(samples) if is_kept else samples))
            elif self.passes_whole_batch:
                inputs, target = self._split(default_collate(samples))
            else:
                inputs, target = default_collate([_convert_to_arrays(self._split(sample)) for sample in samples])
        leaves, nesting = tree_flatten((*self._arrange_inputs(inputs), target), is_leaf=is_batch_object)
        return list(map(self._convert_leaf, leaves)), nesting

    def _arrange_inputs(self, inputs: dict) -> tuple[tuple, dict[str, Any]]:
        """Return the model's positional and keyword arguments. The texts of all samples together become one leaf."""
        others = [key for key, part in inputs.items() if not is_text(part)]
        inputs = {key: part if key in others else ObjectRow(part) for key, part in inputs.items()}
        if len(inputs) < 2 or not all(isinstance(key, str) for key in inputs):
            return tuple(inputs.values()), {}
        if len(others) == 1 and not self.inputs and others[0] not in self.read_parameters():
            return (inputs.pop(others[0]),), inputs  # the only input beside texts may have any name in `forward`
        return (), inputs

    def find_target(self, args: tuple, target: Any) -> Any:
        """Return the target after a forward pass, which may have changed it if the model gets the whole batch."""
        return self._split(args[0])[1] if self.passes_whole_batch else target

    def _split(self, sample: Any) -> tuple[dict, Any]:
        """Return the inputs, by key or position, and the target of a sample or a batch; () if it needs no target."""
        if isinstance(sample, Mapping):
            parts = dict(sample)
        elif is_batch_object(sample):
            return self._split_object(sample)
        else:
            parts = dict(enumerate(sample if isinstance(sample, tuple | list) else [sample]))
        if self.user is not None:
            self.user.remove_from_(parts)
        # Unless a setting names the target, it is a mapping's only usual key, or a sequence's last part.
        candidates = [key for key in _TARGETS if key in parts] if isinstance(sample, Mapping) else list(parts)[-1:]
        target = candidates[0] if self.target is None and len(candidates) == 1 else self.target
        lacks_named_target = self.target is not None and target not in parts
        if self.passes_whole_batch and (target in parts or (self.has_own_loss and not lacks_named_target)):
            return {0: sample}, parts.get(target, ())
        inputs = self.inputs or select_inputs(parts, target, self.has_own_loss, self.read_parameters)
        has_inputs = parts.keys() >= set(inputs)
        if self.has_own_loss and has_inputs and not lacks_named_target:  # the model takes the target too
            passed_keys = [*inputs, target]
            if not self.inputs:  # keep the order of the sample
                passed_keys = [key for key in parts if key in passed_keys]
            return {key: parts[key] for key in passed_keys if key in parts}, parts.get(target, ())
        if target not in parts or not inputs or not has_inputs:
            field, value = ("problem.inputs", inputs) if target in parts else ("problem.target", target)
            require(False, field, f"must name a part of a sample ({', '.join(map(str, parts))})", value)
        return {key: parts[key] for key in inputs}, parts[target]

    def _split_object(self, batch: Any) -> tuple[dict, Any]:
        """Return the inputs and the target of an object, whose parts are its attributes."""
        target_names = _TARGETS if self.target is None else [self.target]
        names = [*self.inputs, *target_names]
        parts: dict = {name: getattr(batch, str(name)) for name in names if getattr(batch, str(name), None) is not None}
        if self.user is not None:
            self.user.remove_from_(parts)
        candidates = [name for name in _TARGETS if name in parts]
        target = candidates[0] if self.target is None and len(candidates) == 1 else self.target
        rule = f"must name an attribute of the {type(batch).__name__} that is a batch"
        require(parts.keys() >= set(self.inputs), "problem.inputs", rule, self.inputs)
        require(target in parts or (self.has_own_loss and self.target is None), "problem.target", rule, target)
        if not self.inputs:  # the model takes the object as a whole
            return {0: batch}, parts.get(target, ())
        passed_names = [*self.inputs, target] if self.has_own_loss and target in parts else self.inputs
        return {name: parts[name] for name in passed_names}, parts.get(target, ())

    def _convert_leaf(self, value: Any) -> Any:
        """Return a leaf of a batch as a tensor of the right dtype, or wrap an object in an `ObjectRow`."""
        if isinstance(value, np.ndarray):
            value = torch.from_numpy(value.copy())
        if not isinstance(value, torch.Tensor):
            if value is None:
                return _ABSENT
            if isinstance(value, ObjectRow):
                return value
            if is_batch_object(value):
                return wrap_object(value, self.dtype)
            if isinstance(value, str) or (self.collate_fn and isinstance(value, Number)):  # a word, or an `image_id`
                return ObjectRow(value)
            fix = "convert it to a tensor, or choose other parts with problem.inputs and problem.target"
            raise UserError(f"a batch has the {type(value).__name__} {value!r:.40}: {fix}")
        if value.is_floating_point():
            return value.to(self.dtype)
        return value.long() if value.dtype in (torch.int16, torch.int32, torch.uint16, torch.uint32) else value


def _describe_samples(indices: list[int]) -> str:
    """Describe the samples with these indices in words, for an error message.

    >>> _describe_samples([37]), _describe_samples([3, 37]), _describe_samples([*range(20)])
    ('sample 37', 'samples 3 and 37', 'samples 0, 1, 2, 3, 4, 5, 6, 7 and 12 more')
    """
    indices = [index % SHARE_INDICES for index in indices]  # of a divided stream, the positions within the share
    *first, last = indices if len(indices) <= _LISTED else [*indices[:_LISTED], f"{len(indices) - _LISTED} more"]
    return f"samples {', '.join(map(str, first))} and {last}" if first else f"sample {last}"


def _repeat_samples(samples: Any, distinct: list[int], indices: list[int]) -> Any:
    """Return what `__getitems__` would give for `indices`, from the samples or batch that it gave for `distinct`."""
    position_of = {index: position for position, index in enumerate(distinct)}
    positions = [position_of[index] for index in indices]
    if not _is_list_of_samples(samples, len(distinct)):
        if not _has_rows(samples, len(distinct)):
            raise TypeError("the batch repeats a sample, so __getitems__ must return a list, or arrays with a row each")
        return tree_map(lambda rows: _select_rows(rows, positions), samples, is_leaf=_is_list_of_texts)
    repeated = []
    used = set()
    for position in positions:  # a sample's second use gets a copy, since `collate_fn` may change samples in place
        repeated += _copy_samples([samples[position]]) if position in used else [samples[position]]
        used.add(position)
    return repeated


def _is_list_of_samples(value: Any, num_samples: int) -> bool:
    return isinstance(value, list) and len(value) == num_samples


def _has_rows(batch: Any, num_samples: int) -> bool:
    """Return whether a value consists of tensors, arrays and lists of texts that have one row for each sample."""
    for leaf in tree_leaves(batch, is_leaf=_is_list_of_texts):
        shape = (len(leaf),) if _is_list_of_texts(leaf) else getattr(leaf, "shape", ())
        if shape[:1] != (num_samples,):
            return False
    return True


def _is_list_of_texts(value: Any) -> bool:
    return isinstance(value, list) and all(isinstance(item, str | bytes) for item in value)


def _select_rows(rows: Any, positions: list[int]) -> Any:
    return [rows[position] for position in positions] if isinstance(rows, list) else rows[positions]


def _copy_samples(samples: list[Any]) -> list[Any]:
    with _disable_current_modes():  # a simulated device is not charged for these operators
        return list(map(copied, samples))


def _is_plain_tensor(value: Any) -> bool:
    """Return whether a value is a dense tensor on the CPU, with a dtype that `index_select` takes."""
    is_dense = type(value) is torch.Tensor and value.is_cpu and value.layout is torch.strided and not value.is_nested
    return is_dense and value.dtype not in (torch.uint16, torch.uint32, torch.uint64)


def _convert_to_arrays(value: Any) -> Any:
    """Turn lists of numbers into arrays, since torch would transpose lists. Copy arrays, which may be flipped views."""
    if isinstance(value, np.ndarray) or _is_numbers(value):
        return np.array(value)
    if isinstance(value, Mapping):
        return {key: _convert_to_arrays(part) for key, part in value.items()}
    return type(value)(map(_convert_to_arrays, value)) if type(value) in (tuple, list) else value


def _is_numbers(value: Any) -> bool:
    return isinstance(value, list) and all(isinstance(member, Number) or _is_numbers(member) for member in value)
