"""Lists the attributes of a loss or a model, and undoes the changes that a forward pass makes to them.

Containers and helper objects are restored in place, since a hook may refer to them. Tensors are not, since autograd may
still need what the pass writes into them. The pass is lent copies of them, and the originals are put back afterwards.
"""

import copy
import itertools
import operator
import sys
import warnings
from collections import Counter, deque
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from types import SimpleNamespace
from typing import Any, NamedTuple, Self

import numpy as np
import torch
from torch import nn
from torch.utils.data import Dataset

from harness.environment.torch_private import _disable_current_modes
from harness.libraries import LIBRARIES
from harness.rules import Component
from harness.state.lazy_copies import copy_lazily

_OF_EVERY_MODULE = frozenset(vars(nn.Module())) - {"training"}  # torch's own attributes, such as the tables of hooks
_SEARCHED_ITEMS = 1000  # the items of a longer container are taken for constants
_SEARCHED_OBJECTS = 20_000  # in one attribute, the objects beyond this number are taken for constants
_COPIED_BYTES = 2**20  # larger arrays, nested tensors, and parameters that cannot be copied lazily are not restored


def list_owners(root: Any, name: str) -> dict[str, Any]:
    """Return an object and its submodules, by their paths. The object's own path is `name`."""
    if not isinstance(root, nn.Module):
        return {name: root}
    modules = root.named_modules(prefix=name)
    return {path: module for path, module in modules if not isinstance(module, torch.jit.ScriptModule)}


def locate_attributes(owner: Any, tensors_too: bool = True) -> dict[str, dict[str, Any]]:
    """Map the name of each attribute to the dict that stores it. With `tensors_too`, buffers and parameters count."""
    table = getattr(owner, "__dict__", {})
    if not isinstance(owner, nn.Module):
        return dict.fromkeys(table, table)
    tables = {name: table for name in table if name not in _OF_EVERY_MODULE}
    if tensors_too:
        tables |= dict.fromkeys(owner._buffers, owner._buffers) | dict.fromkeys(owner._parameters, owner._parameters)
    return tables


def refill_(container: Any, content: Any) -> None:
    """Replace a container's items. It avoids `clear` where it can, since another thread may be reading them."""
    if isinstance(container, list):
        container[:] = content
    elif isinstance(container, dict):
        if _has_same_items(container, content):
            return
        if list(container) != list(content):
            container.clear()
        update = dict.update if isinstance(container, Counter) else type(container).update  # a Counter's would add
        update(container, content)
    elif isinstance(container, set):
        container &= content
        container |= content
    else:
        container.clear()
        container.extend(content)


def _has_same_items(first: dict, second: dict) -> bool:
    return list(first) == list(second) and all(map(operator.is_, first.values(), second.values(), strict=True))


class _Kept(NamedTuple):
    table: dict[str, Any]  # the dict that holds the attribute
    value: Any  # the attribute's original value
    undo: ExitStack  # restores what lies inside the value


class KeptAttributes:
    """A context after which some objects have the attributes that they had before it.

    Args:
        owners: the result of `list_owners`.
        tensors_too: whether buffers, parameters and long containers are restored too.
    """

    def __init__(self, owners: Mapping[str, Any], tensors_too: bool = True) -> None:
        self._owners = owners
        self._tensors_too = tensors_too
        self._kept: dict[tuple[str, str], _Kept] = {}  # by the owner's path and the attribute's name
        self._lent = {id(owner): owner for owner in owners.values()}  # by an original's id: its copy, or else itself
        self._unsearched: deque[Any] = deque()  # lent values whose contents `_keep_contents` has yet to visit

    def __enter__(self) -> Self:
        with _disable_current_modes():
            for path, owner in self._owners.items():
                for name, table in locate_attributes(owner, self._tensors_too).items():
                    original = self._kept[path, name] = _Kept(table, table[name], ExitStack())
                    table[name] = self._lend(original.value)
                    self._search_breadth_first(original.undo)
        return self

    def __exit__(self, *error: object) -> None:
        attributes = set(self._kept)
        for path, owner in self._owners.items():
            attributes.update((path, name) for name in locate_attributes(owner, self._tensors_too))
        for path, name in attributes:
            self.restore(path, name)

    def restore(self, path: str, name: str) -> None:
        """Restore one attribute now, or delete it if it is new."""
        original = self._kept.get((path, name))
        if original is None:
            table = locate_attributes(self._owners[path])[name]
            del table[name]
        else:
            original.table[name] = original.value
            original.undo.close()

    def _search_breadth_first(self, undo: ExitStack) -> None:
        """Fill `undo` for all that the queued values hold, at any depth. Recursion would fail on a long chain."""
        limit = len(self._lent) + _SEARCHED_OBJECTS
        while self._unsearched and len(self._lent) < limit:
            self._keep_contents(self._unsearched.popleft(), undo)
        self._unsearched.clear()

    def _lend(self, value: Any) -> Any:
        """Return the object that the block gets in place of a value, and queue the value for `_keep_contents`."""
        if isinstance(value, str | int | float | None):
            return value
        if id(value) not in self._lent:
            self._lent[id(value)] = self._copy(value)
            self._unsearched.append(value)
        return self._lent[id(value)]

    def _copy(self, value: Any) -> Any:
        """Return a copy of a value that cannot be restored in place, and any other value as it is."""
        if type(value) is torch.Tensor:
            return value.clone()
        if type(value) is nn.Parameter and self._tensors_too and not value.requires_grad:
            values = copy_lazily(value)
            if values is None and not _is_large(value):
                values = value.clone()
            if values is not None:
                parameter = nn.Parameter(values, requires_grad=False)
                vars(parameter).update(vars(value))
                return parameter
        if type(value) is itertools.count:
            with suppress(TypeError), warnings.catch_warnings(action="ignore"):  # Python 3.14 cannot copy it
                return copy.copy(value)
        return value

    def _keep_contents(self, value: Any, undo: ExitStack) -> None:
        """Add a callback to `undo` that restores an array or a container, and queue the objects inside a value."""
        if type(value) is np.ndarray and value.flags.writeable and value.nbytes <= _COPIED_BYTES:
            undo.callback(np.copyto, value, value.copy())
        elif type(value) is tuple:
            for item in value[:_SEARCHED_ITEMS]:
                if not torch.is_tensor(item):
                    self._lend(item)  # a tuple cannot take a copy, but the item's contents are searched
        elif isinstance(value, list | deque | dict | set) and type(value).__module__ in ("builtins", "collections"):
            self._keep_items(value, undo)
        elif is_helper(value):
            self._lend(vars(value))  # its attributes are then restored like the items of any dict

    def _keep_items(self, container: list | deque | dict | set, undo: ExitStack) -> None:
        """Add a callback to `undo` that restores a container. In a short one, replace small tensors by copies."""
        is_short = len(container) <= _SEARCHED_ITEMS
        if self._tensors_too or is_short:
            undo.callback(refill_, container, copy.copy(container))
        if is_short and not isinstance(container, set):
            for key in list(container) if isinstance(container, dict) else range(len(container)):
                if not (torch.is_tensor(container[key]) and _is_large(container[key])):
                    container[key] = self._lend(container[key])


def _is_large(tensor: torch.Tensor) -> bool:
    return not nn.parameter.is_lazy(tensor) and tensor.numel() * tensor.itemsize > _COPIED_BYTES


def is_helper(value: Any) -> bool:
    """Return whether an object is the user's or declares state. A library's logger or file must not be restored."""
    kind = type(value)
    if kind is SimpleNamespace:
        return True
    is_builtin = kind.__module__ in sys.builtin_module_names
    if is_builtin or isinstance(value, type | Dataset | Component) or not kind.__dictoffset__:  # 0 without `__dict__`
        return False
    file = getattr(sys.modules.get(kind.__module__), "__file__", None) or ""
    return hasattr(kind, "load_state_dict") or not file.startswith(LIBRARIES)
