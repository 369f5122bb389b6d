"""Searches the user's modules for the objects that hold their global state (`global_holders.py`).

Installed packages are not searched. Neither are datasets, trainable parameters and random generators, which have rules
of their own. The search is breadth-first, so its limits leave out only what lies deep inside other objects.
"""

import itertools
import re
import sys
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cache, partial
from types import CellType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any, Self

import numpy as np
import torch
from torch import nn
from torch.utils.data import Dataset

from harness.libraries import LIBRARIES
from harness.rules import Component
from harness.state.global_holders import (
    CONTAINERS,
    SHORT,
    ArrayValues,
    Container,
    Holder,
    Namespace,
    Slots,
    TensorValues,
    Uncopied,
    list_slots,
    read_slot,
)
from harness.state.lazy_copies import is_ordinary
from twinclock_imports import ROOT
from twinclock_imports.users_modules import is_ours

_MAX_HOLDERS = 20_000
_COPIED_ITEMS = 100_000  # of one container
_COPIED_BYTES = 64 * 2**20  # of all tensors and arrays together
# Twinclock's tests are among these, since they watch the ranks through global variables.
_OUR_FILES = ("hydra_plugins/", "run.py", "tests/", "twinclock.py", "twinclock_imports/")
_CONFIGURATIONS = ("argparse", "ml_collections", "omegaconf")  # the libraries whose objects are searched
_CONFIGURATION_CACHES = ("_flags_cache", "_metadata", "_parent")  # OmegaConf has these in every node
_OF_EVERY_MODULE = frozenset(vars(nn.Module())) - {"_forward_hooks", "_forward_pre_hooks"}  # searched only if filled
_VALUES = (type(None), int, float, complex, str, bytes, np.generic)

Named = tuple[str, Any]  # an object, after the name by which the user's code reaches it


def is_users_module(module: Any) -> bool:
    """Return whether a module has a file that belongs neither to Twinclock nor to an installed package."""
    if type(module) is not ModuleType:
        return False
    file = vars(module).get("__file__")
    return isinstance(file, str) and _is_users_file(module.__name__, file)


@cache
def _is_users_file(module: str, file: str) -> bool:
    is_elsewhere = file.startswith(LIBRARIES) or file.removeprefix(f"{ROOT}/").startswith(_OUR_FILES)
    return not (is_elsewhere or is_ours(module))


def _is_users_code(module: Any) -> bool:
    """Return whether a class or function with this `__module__` is the user's. A notebook's has "__main__"."""
    return module == "__main__" or (isinstance(module, str) and is_users_module(sys.modules.get(module)))


def is_opaque(value: Any) -> bool:
    """Return whether the search neither copies nor enters a value, such as a tokenizer or a large array."""
    if type(value) is np.ndarray or is_ordinary(value):
        return value.nbytes > _COPIED_BYTES
    if type(value) in CONTAINERS:
        return len(value) > _COPIED_ITEMS
    kinds = (*_VALUES, *CONTAINERS, tuple, torch.Tensor, np.ndarray, FunctionType, MethodType, partial, itertools.count)
    return not (issubclass(type(value), kinds) or _has_searched_attributes(type(value)))


def _has_searched_attributes(kind: type) -> bool:
    if issubclass(kind, Dataset | Component | torch.jit.ScriptModule):
        return False
    if issubclass(kind, nn.Module | SimpleNamespace | dict):
        return True
    return str(kind.__module__).partition(".")[0] in _CONFIGURATIONS or _is_users_code(kind.__module__)


class _Count:
    """Takes the place of an `itertools.count` in a global variable, which could not be set back."""

    def __init__(self, start: int, step: int = 1) -> None:
        self.value = start
        self.step = step

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> int:
        value = self.value
        self.value += self.step
        return value


class HolderSearch:
    """One search. Objects that an earlier one has found keep their holders.

    Args:
        known: the `holders` of the earlier search.

    Attributes:
        holders: the result, by each holder's class and the id of its object.
    """

    def __init__(self, known: Mapping[tuple[type, int], Holder]) -> None:
        self.holders: dict[tuple[type, int], Holder] = {}
        self._known = known
        self._visited: dict[int, Any] = {id(sys.modules): None}  # the values keep Python from reusing the ids
        self._counts: dict[itertools.count, _Count] = {}
        self._spare_bytes = _COPIED_BYTES

    def add_roots(self, roots: Iterable[Named]) -> None:
        """Add the holders of these modules, classes and functions, and of all that they refer to."""
        queue = deque(roots)
        while queue and len(self.holders) < _MAX_HOLDERS:
            name, value = queue.popleft()
            if id(value) not in self._visited and not issubclass(type(value), _VALUES):
                self._visited[id(value)] = value
                with suppress(Exception):  # a proxy or a subclass may raise anything
                    queue.extend(self._visit(name, value))

    def _visit(self, name: str, value: Any) -> Iterator[Named]:
        """Add the holders of one object, and yield the objects in it."""
        kind = type(value)  # `isinstance` would ask a proxy for its class
        if is_users_module(value):
            yield from self._visit_namespace(name, vars(value))
        elif issubclass(kind, type):
            if _is_users_code(value.__module__):
                yield from self._visit_namespace(name, value)
                yield from ((base.__qualname__, base) for base in value.__bases__)
        elif kind is FunctionType:
            yield from self._visit_function(name, value)
        elif kind in (MethodType, staticmethod, classmethod):
            yield from ((name, value.__func__), (name, getattr(value, "__self__", None)))
        elif kind is partial:
            yield from ((name, value.func), (f"{name}.args", value.args), (f"{name}.keywords", value.keywords))
        elif kind is np.ndarray or issubclass(kind, torch.Tensor):
            self._visit_values(name, value)
        else:
            yield from self._visit_items(name, value)
            if kind is CellType or kind is _Count or _has_searched_attributes(kind):
                yield from self._visit_attributes(name, value)

    def _visit_function(self, name: str, function: FunctionType) -> Iterator[Named]:
        yield name, vars(function).get("__wrapped__")  # a library's decorator may hide the user's function
        module = function.__globals__.get("__name__")
        if not _is_users_code(module):
            return
        yield from self._visit_namespace(name, vars(function))
        yield from self._visit_namespace(f"{name}.__globals__", function.__globals__)  # each pickle has its own
        yield f"{name}.__defaults__", function.__defaults__
        yield f"{name}.__kwdefaults__", function.__kwdefaults__
        for variable, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
            if not variable.startswith("__class"):  # Python adds these for `super()` and for annotations
                yield f"{name}.{variable}", cell

    def _visit_attributes(self, name: str, owner: Any) -> Iterator[Named]:
        kind = type(owner)
        yield kind.__qualname__, kind
        if kind.__dictoffset__ and vars(owner) is not owner:  # a dict may be its own table of attributes
            for path, value in self._visit_namespace(name, vars(owner)):
                attribute = path.rpartition(".")[2]
                is_unused = issubclass(kind, nn.Module) and attribute in _OF_EVERY_MODULE and not value
                if not is_unused and attribute not in _CONFIGURATION_CACHES:
                    yield path, value
        if slots := list_slots(kind):
            self._add(Slots, name, owner)
            yield from ((f"{name}.{slot}", read_slot(owner, slot)) for slot in slots)

    def _visit_namespace(self, name: str, target: dict[str, Any] | type) -> Iterator[Named]:
        if (Namespace, id(target)) in self.holders:
            return
        holder = self._add(Namespace, name, target)
        for key, value in list((target if isinstance(target, dict) else vars(target)).items()):
            if type(value) is itertools.count and "." not in repr(value):  # only its text shows where it is
                value = self._counts.setdefault(value, _Count(*map(int, re.findall(r"-?\d+", repr(value)))))
                holder.apply({key: value})
                holder.refresh()
            if type(value) is not ModuleType and (type(value) is FunctionType or not str(key).startswith("__")):
                yield f"{name}.{key}", value

    def _visit_items(self, name: str, container: Any) -> Iterator[Named]:
        kind = type(container)
        if issubclass(kind, CONTAINERS):
            self._add(Container if len(container) <= _COPIED_ITEMS else Uncopied, name, container)
        if issubclass(kind, dict) and len(container) <= SHORT:
            for index, (key, value) in enumerate(list(dict.items(container))):
                yield f"{name}[{key if type(key) in (str, int) else index!r}]", value
        elif issubclass(kind, list | tuple | deque) and len(container) <= SHORT:
            yield from ((f"{name}[{index}]", value) for index, value in enumerate(list(container)))

    def _visit_values(self, name: str, values: Any) -> None:
        is_array = type(values) is np.ndarray
        if is_array and (values.dtype.hasobject or not values.flags.writeable):
            return
        if not is_array and (not is_ordinary(values) or values.requires_grad or values.is_inference()):
            return
        if values.nbytes <= self._spare_bytes:
            self._spare_bytes -= values.nbytes
            self._add(ArrayValues if is_array else TensorValues, name, values)
        elif not is_array:  # an array has no version that would show a change
            self._add(Uncopied, name, values)

    def _add(self, kind: type[Holder], name: str, target: Any) -> Holder:
        key = kind, id(target)
        holder = self._known.get(key)
        if holder is None:
            holder = kind(name, target)
        else:
            holder.name = name
            holder.refresh()
        self.holders[key] = holder
        return holder
