"""Turns the value of a module's attribute into bytes, and writes these into the same attribute of another model.

The bytes are a JSON *tree*. None, bools, numbers and strings stand for themselves, and any other value is a list that
begins with its kind. Loading imports nothing and calls no code of the user's. So it can fill a *helper*, an object of
the user's own class, only if the receiving model has one in the same place. A value of any other class is *kept*: the
receiving model keeps its own.

An encoded attribute is a uint8 tensor. Under a name such as "gate.temperature:attribute" it travels with the buffers
that training has changed, and so reaches snapshots, checkpoints and saved weights.
"""

import base64
import itertools
import json
import random
import zlib
from collections import Counter, OrderedDict, deque
from collections.abc import Collection
from contextlib import suppress
from enum import Enum
from typing import Any

import numpy as np
import torch
from torch import nn

from harness.environment.torch_private import _disable_current_modes
from harness.state.kept_attributes import is_helper, locate_attributes, refill_
from harness.state.lazy_copies import has_views, is_ordinary
from harness.state.stateful import can_overwrite
from twinclock_imports.users_modules import is_ours

SUFFIX = ":attribute"  # ends the name of an encoded attribute among buffers
EXTRA_STATE = "_extra_state"  # the name under which the result of `get_extra_state` counts as an attribute

_SCALARS = frozenset({type(None), bool, int, float, str})
_CONTAINERS: dict[str, Any] = {kind.__name__: kind for kind in (Counter, OrderedDict, dict, list, deque, set)}
_BIT_GENERATORS = {name: getattr(np.random, name) for name in ("PCG64", "PCG64DXSM", "MT19937", "Philox", "SFC64")}
_DTYPES = {str(dtype): dtype for dtype in vars(torch).values() if isinstance(dtype, torch.dtype)}
_DEEPEST = 50  # values that are nested more deeply are kept
_MOST_HELPERS = 20_000  # in one attribute, the helpers beyond this number are kept
_ABSENT: Any = object()  # stands for an attribute or an item that does not exist

type Path = tuple[Any, ...]  # the keys, positions and names that lead from an attribute to a value inside it


class Encoder:
    """Makes the tree of one attribute.

    Args:
        elsewhere: the ids of the model's own modules, parameters and buffers, which are kept.
        has_activations: whether tensors that need a gradient are encoded, and not kept.
        has_values: whether the tree has the values of tensors and arrays, and not only their checksums.

    Attributes:
        filled: the values that can only be loaded into an object of the same class.
        kept: the values that are not encoded, except those of `elsewhere`.
        size: the number of items in the containers and helpers, and of elements in the tensors and arrays.
    """

    def __init__(self, elsewhere: Collection[int] = (), has_activations: bool = False, has_values: bool = True) -> None:
        self._elsewhere = elsewhere
        self._has_activations = has_activations
        self._has_values = has_values
        self._visited: set[int] = set()  # the ids of all helpers so far, and of the containers around the current value
        self.filled: dict[Path, Any] = {}
        self.kept: dict[Path, Any] = {}
        self.size = 0

    def dump(self, value: Any) -> bytes:
        """Return the tree of a value as JSON."""
        return json.dumps(self._convert(value, ()), separators=(",", ":")).encode()

    def encode(self, value: Any) -> torch.Tensor:
        """Return the result of `dump` as a uint8 tensor."""
        with _disable_current_modes():
            return torch.frombuffer(bytearray(self.dump(value)), dtype=torch.uint8).clone()

    def _convert(self, value: Any, path: Path) -> Any:
        if type(value) in _SCALARS:
            return value
        if value is _ABSENT:
            return ["absent"]
        if id(value) in self._elsewhere or id(value) in self._visited:
            return ["kept"]
        is_in_reach = len(path) < _DEEPEST and len(self._visited) < _MOST_HELPERS
        tree = (self._convert_leaf(value, path) or self._convert_holder(value, path)) if is_in_reach else None
        if tree is None:
            self.kept[path] = value
        return tree or ["kept"]

    def _convert_leaf(self, value: Any, path: Path) -> list[Any] | None:
        if is_ordinary(value):
            return self._convert_tensor(value, path)
        if (type(value) is np.ndarray or isinstance(value, np.generic)) and value.dtype.kind in "biufcSU":
            kind = "ndarray" if isinstance(value, np.ndarray) else "number"
            self.size += value.size
            return [kind, value.dtype.str, value.shape, self._convert_bytes(value.tobytes())]
        if isinstance(value, torch.Generator):
            return ["torch.Generator", value.device.type, self._convert_bytes(value.get_state().numpy().tobytes())]
        if isinstance(value, np.random.Generator) and type(value.bit_generator) in _BIT_GENERATORS.values():
            return ["numpy.Generator", self._convert(value.bit_generator.state, path)]
        if type(value) is np.random.RandomState and value is not np.random.mtrand._rand:
            return ["RandomState", self._convert(value.get_state(legacy=False), path)]
        if type(value) is random.Random:
            return ["Random", self._convert(value.getstate(), path)]
        if type(value) is itertools.count:
            return _convert_count(value)
        if isinstance(value, torch.Size | torch.dtype):
            return ["Size", list(value)] if isinstance(value, torch.Size) else ["dtype", str(value)]
        if isinstance(value, Enum):
            self.filled[path] = value
            return ["enum", value.name]
        return None

    def _convert_tensor(self, tensor: torch.Tensor, path: Path) -> list[Any] | None:
        if isinstance(tensor, nn.Parameter):
            if path[-2:-1] != ("_parameters",):  # it is no weight of an unregistered module, such as a moving average
                return ["kept"]
        elif tensor.requires_grad and not self._has_activations:
            return None
        if tensor.numel() and not tensor.untyped_storage().nbytes():  # its memory has been freed
            return ["kept"]
        self.size += tensor.numel()
        # NumPy gets a copy, since a tensor that NumPy has seen can no longer be copied lazily (lazy_copies.py).
        values = torch.empty(tensor.numel(), dtype=tensor.dtype, device="cpu").copy_(tensor.detach().flatten())
        content = self._convert_bytes(values.view(torch.uint8).numpy().data if values.numel() else b"")
        return ["tensor", str(tensor.dtype), list(tensor.shape), tensor.is_cpu, content]

    def _convert_bytes(self, content: Any) -> str | int:
        return base64.b64encode(content).decode() if self._has_values else zlib.crc32(content)

    def _convert_holder(self, value: Any, path: Path) -> list[Any] | None:
        """Return the tree of a container or a helper; None for any other value."""
        kind = type(value)
        is_users = is_helper(value) and not is_ours(kind.__module__)
        if kind is tuple:
            return ["tuple", self._convert_items(value, range(len(value)), path)]
        base = next((name for name, container in _CONTAINERS.items() if isinstance(value, container)), None)
        if base is None:
            if not is_users or isinstance(value, tuple | torch.Tensor):
                return None
            self._visited.add(id(value))
            self.filled[path] = value
            names = list(vars(value))
            return ["helper", kind.__name__, names, self._convert_items(vars(value).values(), names, path)]
        if not is_users and kind.__module__ not in ("builtins", "collections"):
            return None
        if kind not in _CONTAINERS.values():  # such as a `defaultdict`, whose factory is code
            self.filled[path] = value
        self._visited.add(id(value))
        if isinstance(value, dict):
            keys = self._convert_items(value, range(len(value)), (*path, "keys()"))
            tree: list[Any] = [base, keys, self._convert_items(value.values(), value, path)]
        else:
            tree = [base, getattr(value, "maxlen", None), self._convert_items(value, range(len(value)), path)]
        self._visited.remove(id(value))
        return tree

    def _convert_items(self, items: Collection[Any], keys: Collection[Any], path: Path) -> list[Any]:
        self.size += len(items)
        if _SCALARS.issuperset(map(type, items)):  # a vocabulary would take long one by one
            return list(items)
        return [self._convert(item, (*path, key)) for key, item in zip(list(keys), list(items), strict=True)]


def _convert_count(count: itertools.count) -> list[Any] | None:
    """Return the tree of a count, whose state only its text shows; None unless it counts in integers or floats."""
    with suppress(ValueError):
        return ["count", json.loads(f"[{repr(count).removeprefix('count(').removesuffix(')')}]")]
    return None


def list_registered(modules: Collection[nn.Module]) -> set[int]:
    """Return the ids of some modules, and of their parameters and buffers."""
    ids = set(map(id, modules))
    for module in modules:
        ids.update(map(id, (*module._parameters.values(), *module._buffers.values())))
    return ids


def read_attribute(module: nn.Module, name: str) -> Any:
    """Return the value that `encode_attribute` encodes."""
    if name != EXTRA_STATE:
        return vars(module).get(name, _ABSENT)
    with suppress(Exception):  # the user's code may have no state before its first pass
        return module.get_extra_state()
    return _ABSENT


def encode_attribute(module: nn.Module, name: str, encoder: Encoder) -> torch.Tensor:
    """Return an attribute as a uint8 tensor. If the module lacks it, loading the tensor deletes it."""
    encoded = encoder.encode(read_attribute(module, name))
    is_partial = name == EXTRA_STATE and (encoder.kept or encoder.filled)  # `set_extra_state` needs all of its state
    return encoder.encode(_ABSENT) if is_partial else encoded


def encode_attributes(model: nn.Module, names: Collection[str]) -> dict[str, torch.Tensor]:
    """Return the present values of the encoded attributes among these names of buffers."""
    encoded = {}
    if attribute_names := [name for name in names if name.endswith(SUFFIX)]:
        modules = dict(model.named_modules())
        registered = list_registered(modules.values())
        for name in attribute_names:
            path, _, attribute = name.removesuffix(SUFFIX).rpartition(".")
            encoded[name] = encode_attribute(modules[path], attribute, Encoder(registered))
    return encoded


def load_attribute_(module: nn.Module, name: str, encoded: torch.Tensor, device: torch.device) -> None:
    """Write an encoded attribute into a module, in place where that is possible.

    Args:
        device: the device for the tensors that were not on the CPU.
    """
    if name == EXTRA_STATE:
        states: dict[str, Any] = {}
        load_entry_(states, name, encoded, device)
        if states:
            module.set_extra_state(states[name])
    elif _is_plain_attribute(module, name):
        load_entry_(vars(module), name, encoded, device)


def load_entry_(table: dict[str, Any], name: str, encoded: torch.Tensor, device: torch.device) -> None:
    """Do what `load_attribute_` does, given the dict that holds an object's attributes."""
    with _disable_current_modes(), torch.no_grad():
        value = _decode(json.loads(encoded.cpu().clone().numpy().tobytes()), table.get(name, _ABSENT), device)
    if value is _ABSENT:
        table.pop(name, None)
    else:
        table[name] = value


def _is_plain_attribute(module: nn.Module, name: str) -> bool:
    """Return whether a name is free for a plain attribute, and is not that of a method, a parameter or a table."""
    if name in locate_attributes(module, tensors_too=False) or not hasattr(module, name):
        return True
    return hasattr(type(module), name) and not callable(getattr(type(module), name))  # the class has a default


def _decode(tree: Any, present: Any, device: torch.device) -> Any:
    """Return the value of a tree. That is `present` if it was filled in place, or if the tree cannot be loaded."""
    if type(tree) in _SCALARS:
        return tree
    match tree:
        case ["absent"]:
            return _ABSENT
        case ["tensor", dtype, shape, was_on_cpu, content]:
            return _decode_tensor(_to_tensor(content, _DTYPES[dtype]).view(shape), was_on_cpu, present, device)
        case ["ndarray" | "number" as kind, dtype, shape, content]:
            array = np.frombuffer(base64.b64decode(content), dtype).reshape(shape).copy()
            return _decode_array(array, present) if kind == "ndarray" else array[()]
        case ["torch.Generator" | "numpy.Generator" | "RandomState" | "Random" | "count", *_]:
            return _decode_generator(tree, present, device)
        case ["Size" | "dtype" as kind, content]:
            return torch.Size(content) if kind == "Size" else _DTYPES[content]
        case ["enum", name] if isinstance(present, Enum):
            return type(present).__members__.get(name, present)
        case ["helper", kind, names, trees] if type(present).__name__ == kind and is_helper(present):
            refill_(vars(present), _decode_entries(names, trees, vars(present), device))
        case [kind, *_] if kind == "tuple" or kind in _CONTAINERS:
            return _decode_container(tree, present, device)
    return present


def _to_tensor(content: str, dtype: torch.dtype) -> torch.Tensor:
    raw = bytearray(base64.b64decode(content))
    return torch.frombuffer(raw, dtype=dtype).clone() if raw else torch.empty(0, dtype=dtype, device="cpu")


def _decode_tensor(tensor: torch.Tensor, was_on_cpu: bool, present: Any, device: torch.device) -> torch.Tensor:
    if not is_ordinary(present):
        return tensor if was_on_cpu else tensor.to(device)
    tensor = tensor.to(present.device if was_on_cpu else device)
    # A tensor with views may have begun as a view of the weights, as in `self.previous = self.weight.detach()`.
    is_writable = present.grad_fn is None and not present.is_inference() and not has_views(present)
    if is_writable and can_overwrite(present, tensor) and present.device == tensor.device:
        present.detach().copy_(tensor)
        return present
    return nn.Parameter(tensor, present.requires_grad) if isinstance(present, nn.Parameter) else tensor


def _decode_array(array: np.ndarray, present: Any) -> np.ndarray:
    is_alike = type(present) is np.ndarray and (present.shape, present.dtype) == (array.shape, array.dtype)
    if is_alike and present.flags.writeable and present.flags.owndata:
        np.copyto(present, array)
        return present
    return array


def _decode_generator(tree: list[Any], present: Any, device: torch.device) -> Any:
    generator: Any
    if tree[0] == "count":
        return itertools.count(*tree[1])
    if tree[0] == "torch.Generator":
        new_device = torch.device("cpu") if tree[1] == "cpu" else device
        generator = present if isinstance(present, torch.Generator) else torch.Generator(new_device)
        if generator.device.type == tree[1]:  # the states of different kinds of device do not fit each other
            generator.set_state(_to_tensor(tree[2], torch.uint8))
        return generator
    state = _decode(tree[1], _ABSENT, device)
    if tree[0] == "Random":
        generator = present if isinstance(present, random.Random) else random.Random()
        generator.setstate(state)
        return generator
    bits = _BIT_GENERATORS[state["bit_generator"]]()
    bits.state = state
    if tree[0] == "RandomState":
        generator = present if isinstance(present, np.random.RandomState) else np.random.RandomState(bits)
        generator.set_state(state)
        return generator
    if isinstance(present, np.random.Generator) and type(present.bit_generator) is type(bits):
        present.bit_generator.state = state
        return present
    return np.random.Generator(bits)


def _decode_entries(keys: list[Any], trees: list[Any], present: dict, device: torch.device) -> dict[Any, Any]:
    """Return the entries of a dict or the attributes of a helper, without those that cannot be loaded."""
    entries = {}
    for key, tree in zip(keys, trees, strict=True):
        if (value := _decode(tree, present.get(key, _ABSENT), device)) is not _ABSENT:
            entries[key] = value
    return entries


def _drop_tensor(item: Any) -> Any:
    """Keep a container's tensor from being filled in place, since it may fill several places, as in `[zeros] * 3`."""
    return _ABSENT if type(item) is torch.Tensor and not item.requires_grad else item


def _decode_container(tree: list[Any], present: Any, device: torch.device) -> Any:
    kind = _CONTAINERS.get(tree[0], tuple)
    content: Any
    if issubclass(kind, dict):
        keys = [_decode(key, _ABSENT, device) for key in tree[1]]
        if any(key is _ABSENT for key in keys):
            return present
        entries = present.items() if isinstance(present, dict) else ()
        content = _decode_entries(keys, tree[2], {key: _drop_tensor(item) for key, item in entries}, device)
    else:
        counterparts = list(map(_drop_tensor, present)) if isinstance(present, list | tuple | deque) else []
        counterparts += [_ABSENT] * (len(tree[-1]) - len(counterparts))
        content = [_decode(item, other, device) for item, other in zip(tree[-1], counterparts, strict=False)]
        if any(item is _ABSENT for item in content):
            return present
    if kind is not tuple and isinstance(present, kind):
        with suppress(TypeError):  # a subclass may forbid changes
            refill_(present, set(content) if kind is set else content)
        return present
    return deque(content, tree[1]) if kind is deque else kind(content)
