"""Undoes and repeats changes to the objects that hold the global state of a user's code.

A *holder* stands for one such object: a module, a class, a configuration, a list, a tensor. It changes the object in
place, so that every reference sees the change. `users_globals.py` decides whose changes are in force.
"""

import operator
import re
from abc import ABC, abstractmethod
from collections import OrderedDict, deque
from collections.abc import Callable, Collection, Mapping
from types import CellType, MemberDescriptorType, ModuleType
from typing import Any, override

import numpy as np
import torch

from harness.environment.torch_private import _disable_current_modes, _unsafe_set_version_counter
from harness.state.lazy_copies import is_ordinary

SHORT = 1024  # the most items or elements of an object that is searched, or that a snapshot takes along
CONTAINERS = (dict, list, set, deque)
_COMPARED_ELEMENTS = 2**18  # of a larger tensor, which is often a dataset, only some elements are compared
_STRIDE = 61  # a prime, so that these elements lie in all columns
_ABSENT = object()
_MACHINERY = re.compile(r"_[_\d]")  # how the names begin that Python and `torch.compile` add to a namespace


class Holder(ABC):
    """An object with global state, and its initial contents.

    Attributes:
        name: how the user's code reaches the object, such as "train.CONFIG". It is the same in every process.
        was_changed: whether a dry run or a rank has ever changed the object.
    """

    def __init__(self, name: str, target: Any) -> None:
        self.name = name
        self.target = target
        self.was_changed = False
        self._initial = self._read()

    def refresh(self) -> None:
        """Take the present contents for the initial ones."""
        if self._differs():
            self._initial = self._read()

    def find_changes(self) -> Any:
        """Return what `apply` needs to repeat the changes so far; None if there are none."""
        return self._read() if self._differs() else None

    def revert(self, changes: Any) -> None:
        """Undo these changes."""
        self.apply(self._initial)

    def take_back(self, present: Any, before: Any, after: Any) -> Any:
        """Return the present changes without those of a block, given the changes before and after it."""
        is_untouched = before is not None and after is not None and are_identical(before, after)
        return present if is_untouched else before

    def list_views(self) -> list[Collection[Any]]:
        """Return live views of the contents, in which any change replaces an item or changes their number."""
        return []

    def copy_to_send(self, changes: Any) -> Any:
        """Return a copy of these changes that a snapshot can take to another process; None unless they are small."""
        return None

    @abstractmethod
    def take_stamp(self) -> object:
        """Return a value that is quick to compute, and that most changes alter."""

    @abstractmethod
    def apply(self, changes: Any) -> None:
        """Repeat the changes that `find_changes` has returned."""

    @abstractmethod
    def _read(self) -> Any:
        """Return a shallow copy of the contents."""

    @abstractmethod
    def _differs(self) -> bool:
        """Return whether the contents are not the initial ones."""


class Namespace(Holder):
    """The variables of a module, or the attributes of a class or an object. Changes are a dict of single variables."""

    @override
    def find_changes(self) -> dict[str, Any] | None:
        if not self._differs():
            return None
        present = self._read()
        changes = dict.fromkeys(self._initial.keys() - present.keys(), _ABSENT)
        for name, value in present.items():
            initial = self._initial.get(name, _ABSENT)
            if value is initial:
                continue
            if type(value) is ModuleType or (initial is _ABSENT and _MACHINERY.match(str(name))):
                self._initial[name] = value  # an import or a compilation is not repeated
            else:
                changes[name] = value
        return changes or None

    def keep_loaded_objects(self, is_opaque: Callable[[Any], bool]) -> None:
        """Take an opaque object for initial if it has filled an empty variable, so that it is loaded only once."""
        for name, value in self._read().items():
            if self._initial.get(name) is None and is_opaque(value):
                self._initial[name] = value

    @override
    def revert(self, changes: Mapping[str, Any]) -> None:
        self.apply({name: self._initial.get(name, _ABSENT) for name in changes})

    @override
    def take_back(self, present: Any, before: Any, after: Any) -> dict[str, Any] | None:
        changes = dict(present or {})
        before = before or {}
        after = after or {}
        for name in before.keys() | after.keys():
            if name not in before:
                changes.pop(name, None)
            elif name not in after or after[name] is not before[name]:
                changes[name] = before[name]
        return changes or None

    @override
    def list_views(self) -> list[Collection[Any]]:
        return [self._get_table().values()]

    @override
    def copy_to_send(self, changes: Mapping[str, Any]) -> dict[str, Any] | None:
        values = _copy_small(changes.values())  # all or none, since a flag must not travel without its cache
        return None if values is None else dict(zip(changes, values, strict=True))

    @override
    def take_stamp(self) -> int:
        return len(self._get_table())

    @override
    def apply(self, changes: Mapping[str, Any]) -> None:
        for name, value in changes.items():
            if isinstance(self.target, dict):
                if value is _ABSENT:
                    dict.pop(self.target, name, None)
                else:
                    dict.__setitem__(self.target, name, value)
            elif value is not _ABSENT:
                setattr(self.target, name, value)
            elif name in vars(self.target):
                delattr(self.target, name)

    @override
    def _read(self) -> dict[str, Any]:
        return dict(self._get_table())

    @override
    def _differs(self) -> bool:
        return not are_identical(self._get_table().values(), self._initial.values())

    def _get_table(self) -> Mapping[str, Any]:
        return self.target if isinstance(self.target, dict) else vars(self.target)


class Container(Holder):
    """A list, a set, a deque or a dict. Its contents are a list, in which a dict has its keys and then its values."""

    @override
    def list_views(self) -> list[Collection[Any]]:
        if isinstance(self.target, dict):
            return [self._get_base().keys(self.target), self._get_base().values(self.target)]
        return [self.target]

    @override
    def copy_to_send(self, changes: list[Any]) -> list[Any] | None:
        return _copy_small(changes)

    @override
    def take_stamp(self) -> int:
        return len(self.target)

    @override
    def apply(self, changes: list[Any]) -> None:
        base = self._get_base()  # the methods of a subclass may count, or refuse
        base.clear(self.target)
        if isinstance(self.target, dict):
            middle = len(changes) // 2
            for key, value in zip(changes[:middle], changes[middle:], strict=True):
                base.__setitem__(self.target, key, value)
        elif base is set:
            base.update(self.target, changes)
        else:
            base.extend(self.target, changes)

    @override
    def _read(self) -> list[Any]:
        contents: list[Any] = []
        for view in self.list_views():
            contents.extend(view)
        return contents

    @override
    def _differs(self) -> bool:
        return not are_identical(self._read(), self._initial)

    def _get_base(self) -> Any:
        return next(base for base in (OrderedDict, *CONTAINERS) if isinstance(self.target, base))


class Slots(Holder):
    """An object with `__slots__`, or a variable of a closure."""

    @override
    def copy_to_send(self, changes: list[Any]) -> list[Any] | None:
        return _copy_small(changes)

    @override
    def take_stamp(self) -> list[int]:
        return list(map(id, self._read()))  # `_initial` keeps Python from reusing these

    @override
    def apply(self, changes: list[Any]) -> None:
        for name, value in zip(list_slots(type(self.target)), changes, strict=True):
            if value is not _ABSENT:
                object.__setattr__(self.target, name, value)
            elif read_slot(self.target, name) is not _ABSENT:
                object.__delattr__(self.target, name)

    @override
    def _read(self) -> list[Any]:
        return [read_slot(self.target, name) for name in list_slots(type(self.target))]

    @override
    def _differs(self) -> bool:
        return not are_identical(self._read(), self._initial)


class TensorValues(Holder):
    """A tensor's values and its version, by which autograd would take another rank's write for this rank's."""

    @override
    def copy_to_send(self, changes: tuple[torch.Tensor, int]) -> tuple[torch.Tensor, int] | None:
        return changes if changes[0].numel() <= SHORT else None

    @override
    def take_stamp(self) -> int:
        return self.target._version

    @override
    def apply(self, changes: tuple[torch.Tensor, int]) -> None:
        values, version = changes
        with _disable_current_modes():
            if (self.target.shape, self.target.dtype) == (values.shape, values.dtype):
                self.target.data.copy_(values)
            else:
                self.target.data = values.clone()
        _unsafe_set_version_counter((self.target,), (version,))

    @override
    def _read(self) -> tuple[torch.Tensor, int]:
        with _disable_current_modes():
            return self.target.detach().clone(), self.target._version

    @override
    def _differs(self) -> bool:
        values, version = self._initial
        tensor = self.target
        if (tensor._version, tensor.shape, tensor.dtype) != (version, values.shape, values.dtype):
            return True
        with _disable_current_modes():  # a write through `.data` leaves the version as it is
            present = tensor.detach().to(values.device)
            if values.numel() > _COMPARED_ELEMENTS:
                present = present.flatten()[::_STRIDE]
                values = values.flatten()[::_STRIDE]
            return not (torch.equal(present, values) or torch.allclose(present, values, 0, 0, equal_nan=True))


class ArrayValues(Holder):
    """The values of a NumPy array."""

    @override
    def copy_to_send(self, changes: bytes) -> bytes | None:
        return changes if self.target.size <= SHORT else None

    @override
    def take_stamp(self) -> bytes:
        return self._read() if self.target.size <= SHORT else b""

    @override
    def apply(self, changes: bytes) -> None:
        self.target[...] = np.frombuffer(changes, self.target.dtype).reshape(self.target.shape)

    @override
    def _read(self) -> bytes:
        return self.target.tobytes()

    @override
    def _differs(self) -> bool:
        return self._read() != self._initial


class Uncopied(Holder):
    """A tensor or a container that is too large to copy. Its changes are noticed, but cannot be undone."""

    @override
    def take_stamp(self) -> int:
        return self.target._version if isinstance(self.target, torch.Tensor) else len(self.target)

    @override
    def apply(self, changes: list[int]) -> None:
        self.refresh()

    @override
    def _read(self) -> list[int]:
        return [self.take_stamp()]

    @override
    def _differs(self) -> bool:
        return self._read() != self._initial


def are_identical(first: Collection[Any], second: Collection[Any]) -> bool:
    """Return whether two collections have the same objects in the same order. `==` would compare tensors."""
    return len(first) == len(second) and all(map(operator.is_, first, second, strict=False))


def list_slots(kind: type) -> list[str]:
    """Return the names of the attributes that the objects of a class keep outside of a `__dict__`."""
    if kind is CellType:
        return ["cell_contents"]
    tables = [vars(base) for base in kind.__mro__ if "__slots__" in vars(base)]
    return [name for table in tables for name in table if type(table[name]) is MemberDescriptorType]


def read_slot(owner: Any, name: str) -> Any:
    """Return the value of an attribute from `list_slots`, or a marker if it has none."""
    try:
        return object.__getattribute__(owner, name)
    except AttributeError, ValueError:
        return _ABSENT


def _copy_small(values: Collection[Any]) -> list[Any] | None:
    """Return copies of a few numbers, texts and small tensors; None if there are others, or too many."""
    if len(values) > SHORT:
        return None
    copies = []
    for value in values:
        if type(value) in (type(None), bool, int, float, str) or isinstance(value, np.number):
            copies.append(value)
        elif is_ordinary(value) and (value.dim() == 0 or (value.is_cpu and value.numel() <= SHORT)):
            with _disable_current_modes():  # a scalar on the CPU combines with tensors on any device
                copies.append(value.detach().to("cpu", copy=True))
        else:
            return None
    return copies
