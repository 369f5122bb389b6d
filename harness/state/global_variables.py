"""Copies the global variables that some code of a user can reach, finds their changes, and puts them back."""

import sys
from argparse import Namespace
from collections.abc import Callable, Iterator
from types import FrameType, FunctionType, ModuleType, SimpleNamespace
from typing import Any

import torch
from torch import nn
from torch.utils.data import Dataset

from harness.libraries import LIBRARIES
from harness.state.lazy_copies import is_ordinary
from twinclock_imports.users_modules import is_ours

DEPTH = 3  # how many modules, objects and containers may lie between a global name and a variable
MOST_ITEMS = 1024  # the items of a longer container are not searched for further variables
MOST_ELEMENTS = 2**20  # a larger tensor, which is usually a dataset, is not copied
_ABSENT = object()

type Table = dict[Any, Any] | list[Any] | type


def find_namespaces(run: Callable[[], object]) -> list[dict[str, Any]]:
    """Call a function, and return the globals of the user's code that has run in it."""
    namespaces: dict[int, dict[str, Any]] = {}

    def note_call(frame: FrameType, *_: object) -> None:
        namespaces[id(frame.f_globals)] = frame.f_globals

    earlier = sys.getprofile()
    sys.setprofile(note_call)
    try:
        run()
    finally:
        sys.setprofile(earlier)
    return list(filter(_is_users, namespaces.values()))


def _is_users(namespace: dict[str, Any]) -> bool:
    name = namespace.get("__name__") or ""
    file = namespace.get("__file__") or "<"
    return name == "__main__" or not (file.startswith(LIBRARIES) or is_ours(name))


class GlobalVariables:
    """Shallow copies of some namespaces, and of the containers, objects and tensors in them."""

    def __init__(self, namespaces: list[dict[str, Any]]) -> None:
        self._tables: dict[int, tuple[str, Table, dict[Any, Any]]] = {}  # by id: a name, the table and its items
        self._tensors: dict[int, tuple[str, torch.Tensor, torch.Tensor]] = {}  # by id: a name, the tensor and a copy
        values = [(namespace.get("__name__", ""), namespace) for namespace in namespaces]
        for _ in range(DEPTH + 1):
            values = [item for name, value in values for item in self._add(name, value)]

    def list_changed(self) -> list[str]:
        """Return the names of the variables that differ from their copies."""
        names = [_name_item(name, table, key) for name, table, key, _ in self._find_changed_items()]
        return list(dict.fromkeys([*names, *(name for name, _, _ in self._find_changed_tensors())]))

    def restore_(self) -> None:
        """Give every variable the value of its copy."""
        for _, table, key, value in list(self._find_changed_items()):
            if isinstance(table, list):
                table[:] = self._tables[id(table)][2].values()
            else:
                _write_(table, key, value)
        for _, tensor, copy in self._find_changed_tensors():
            if tensor.shape == copy.shape:
                tensor.data.copy_(copy)  # in place, since arrays and other tensors may be views of it
            else:
                tensor.data = copy.clone()

    def restore_with_numbers_(self, number: int) -> None:
        """Do what `restore_` does, but give this number to the integers and floats among the changed variables."""
        changed = list(self._find_changed_items())
        counters = [tensor for _, tensor, _ in self._find_changed_tensors() if tensor.numel() == 1]
        self.restore_()
        for _, table, key, value in changed:
            if type(value) in (int, float):
                _write_(table, key, type(value)(number))
        for counter in counters:
            counter.data.fill_(number)

    def _add(self, name: str, value: Any) -> list[tuple[str, Any]]:
        """Copy a value if it can change in place, and return the named values inside it."""
        if is_ordinary(value) and value.numel() <= MOST_ELEMENTS and not value.requires_grad:
            self._tensors.setdefault(id(value), (name, value, value.clone()))
        table = _find_table(value)
        if table is None or id(table) in self._tables:
            return []
        items = _read(table)
        self._tables[id(table)] = name, table, items
        if len(items) > MOST_ITEMS:
            return []
        return [(_name_item(name, table, key), item) for key, item in items.items()]

    def _find_changed_items(self) -> Iterator[tuple[str, Table, Any, Any]]:
        """Yield the name of a table, the table, the key and the copied value of each item that was replaced."""
        for name, table, items in self._tables.values():
            present = _read(table)
            for key in items | present:
                if items.get(key, _ABSENT) is not present.get(key, _ABSENT):
                    yield name, table, key, items.get(key, _ABSENT)

    def _find_changed_tensors(self) -> Iterator[tuple[str, torch.Tensor, torch.Tensor]]:
        for name, tensor, copy in self._tensors.values():
            if tensor.shape != copy.shape or not torch.allclose(tensor, copy, rtol=0, atol=0, equal_nan=True):
                yield name, tensor, copy


def _find_table(value: Any) -> Table | None:
    """Return what holds the variables of a value. Models, losses and datasets have rules of their own."""
    kind = type(value)  # unlike `isinstance`, this runs no code of a proxy
    if issubclass(kind, dict | list):
        return value
    if kind is ModuleType:
        return vars(value) if _is_users(vars(value)) else None
    if issubclass(kind, type):
        return value if _is_users_code(value) else None
    if issubclass(kind, nn.Module | Dataset):
        return None
    if kind in (SimpleNamespace, Namespace) or _is_users_code(value if kind is FunctionType else kind):
        return getattr(value, "__dict__", None)
    return None


def _is_users_code(code: type | FunctionType) -> bool:
    module = sys.modules.get(code.__module__)
    return module is not None and _is_users(vars(module))


def _read(table: Table) -> dict[Any, Any]:
    if isinstance(table, list):
        return dict(enumerate(table))
    items = vars(table).items() if isinstance(table, type) else dict.items(table)
    return {key: value for key, value in items if not (isinstance(key, str) and key.startswith("__"))}


def _write_(table: Table, key: Any, value: Any) -> None:
    if value is _ABSENT and isinstance(table, type):
        delattr(table, key)
    elif isinstance(table, type):
        setattr(table, key, value)
    elif value is _ABSENT:
        del table[key]
    else:
        table[key] = value


def _name_item(name: str, table: Table, key: Any) -> str:
    """Return a name such as "train.step" for an item. One without a text as its key has the name of its table."""
    return f"{name}.{key}" if isinstance(key, str) and not isinstance(table, list) else name
