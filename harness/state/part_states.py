"""The state that a user's loss and a user's parts of an algorithm keep in their attributes, for checkpoints."""

import hashlib
from collections.abc import Iterator, Mapping
from dataclasses import fields, is_dataclass
from typing import Any

import torch
from torch import nn

from harness.environment.torch_private import tree_map_only
from harness.state.attribute_values import Encoder, Path, list_registered, load_entry_
from harness.state.fingerprints import take_fingerprint
from harness.state.kept_attributes import locate_attributes, refill_
from harness.state.loss_state import LOSS_PATH
from harness.state.stateful import can_overwrite, is_in_place, is_plain, load_, state_of

WHOLE = "state_dict()"  # stands in place of an attribute's name for a part that has its own `state_dict`


class PartStates:
    """Saves the attributes of one rank's parts that training has changed, or a part's own `state_dict`.

    Tensors and plain values are saved. So are objects with a `state_dict`, if a new part has them already, and all that
    `attribute_values.py` can encode. A part whose settings a resume has changed starts anew, since its state may be a
    table of the old ones.

    Args:
        parts: the rank's copies of users' parts before it trains, by setting. The loss and each of its submodules
            count as parts.
        device: the device to which the restored tensors of the loss are moved; None to leave them.
    """

    def __init__(self, parts: Mapping[str, Any], device: torch.device | None = None) -> None:
        self._parts = parts
        self._device = device
        self._losses = {id(part) for path, part in parts.items() if _is_loss(path)}  # the loss and its submodules
        self._settings = {path: "" if _is_loss(path) else _hash_settings(part) for path, part in parts.items()}
        self._initial = {}  # each attribute's fingerprint before training, by the part's path and the attribute's name
        self._objects = set()  # the attributes that begin as a generator or as an object with a `state_dict`
        self._outlines = {}  # each attribute's `_outline` before training
        for path, name, value in self._list_attributes():
            self._initial[path, name] = self._take_fingerprint(name, value)
            self._outlines[path, name] = {} if name == WHOLE else self._outline(value)
            if _needs_object(value):
                self._objects.add((path, name))

    def list_changed(self) -> dict[str, bool]:
        """Return for each attribute that has changed, such as "algorithm.combining.last", whether it can be saved."""
        changed = {}
        for path, name, value in self._list_changed():
            changed[f"{path}.{name}"] = self._can_save(path, name, value) or self._can_encode(path, name, value)
        return changed

    def state_dict(self) -> dict[str, Any]:
        """Return a hash of each part's class and settings, and its saved attributes."""
        state: dict[str, Any] = {}
        for path, settings in self._settings.items():
            state[path] = {"settings": settings, "attributes": {}, "encoded": {}}
        for path, name, value in self._list_changed():
            if self._can_save(path, name, value):
                state[path]["attributes"][name] = state_of(value)
            elif self._can_encode(path, name, value):
                state[path]["encoded"][name] = Encoder(self._list_elsewhere()).encode(value)
        return state

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Restore what `state_dict` has returned."""
        for path, part in self._parts.items():
            if not self._is_same_part(path, state):
                continue
            attributes = _read_attributes(path, part)
            for name, saved in state[path]["attributes"].items():
                present = attributes.get(name)
                if (path, name) in self._objects or can_overwrite(present, saved):
                    load_(present, saved)
                elif _is_loss(path):
                    moved = tree_map_only(torch.Tensor, lambda tensor: tensor.to(self._device), saved)
                    _restore_attribute_(part, name, moved)
                else:
                    object.__setattr__(part, name, saved)  # the dataclass may be frozen
            for name, encoded in state[path].get("encoded", {}).items():
                load_entry_(vars(part), name, encoded, self._device or torch.device("cpu"))

    def explain_loss(self, state: Mapping[str, Any], changed: Mapping[str, bool] | None, is_moved: bool) -> str:
        """Return a warning about the state that a resume cannot restore as it was; "" if there is none.

        Args:
            state: the result of `state_dict` in the checkpoint.
            changed: the results of `list_changed` on all ranks; None if the checkpoint's version did not save parts.
            is_moved: whether the checkpoint was saved in another layout.
        """
        if changed is None:
            parts = " or ".join(path for path in self._parts if not path.startswith(f"{LOSS_PATH}."))
            return f"the checkpoint is older than release 0.12: if {parts} keeps state, that state has started anew"
        unsaved = [name for name, is_saved in changed.items() if not is_saved]
        if unsaved:
            fix = "keep state in tensors, numbers, lists and dicts, or in a class with state_dict and load_state_dict"
            return f"the checkpoint could not hold {', '.join(unsaved)}, so the run went on without that state: {fix}"
        replaced = [name for name in changed if not self._is_same_part(name.rpartition(".")[0], state)]
        if replaced:
            return f"{', '.join(replaced)} started anew, since the resume has changed the settings of that part"
        if changed and is_moved:
            return f"the layout has changed, so all ranks went on with rank 0's {', '.join(changed)}"
        return ""

    def _take_fingerprint(self, name: str, value: Any) -> int:
        """Return a number that changes with an attribute. A reference to the loss or its submodules is not followed."""
        return take_fingerprint(value, elsewhere=() if name == WHOLE else self._losses)

    def _is_same_part(self, path: str, state: Mapping[str, Any]) -> bool:
        return path in state and state[path]["settings"] == self._settings.get(path)

    def _list_attributes(self) -> Iterator[tuple[str, str, Any]]:
        for path, part in self._parts.items():
            for name, value in _read_attributes(path, part).items():
                yield path, name, value

    def _list_changed(self) -> Iterator[tuple[str, str, Any]]:
        for path, name, value in self._list_attributes():
            if (path, name) not in self._initial or self._initial[path, name] != self._take_fingerprint(name, value):
                yield path, name, value

    def _can_save(self, path: str, name: str, value: Any) -> bool:
        """Return whether a resume could restore an attribute. It can fill a new part's generator, but not make one."""
        began_as_object = (path, name) in self._objects
        return _needs_object(value) == began_as_object and is_plain(state_of(value))

    def _can_encode(self, path: str, name: str, value: Any) -> bool:
        """Return whether all changes of an attribute can be encoded, and then loaded into a new part."""
        if name not in getattr(self._parts[path], "__dict__", {}):
            return False
        return self._outline(value).items() <= self._outlines.get((path, name), {}).items()

    def _outline(self, value: Any) -> dict[Path, tuple[type, int]]:
        """Return the classes of the objects in a value that loading cannot make, and fingerprints of the kept ones."""
        if is_plain(value):
            return {}
        encoder = Encoder(self._list_elsewhere(), has_values=False)
        encoder.dump(value)
        outline = {place: (type(item), 0) for place, item in encoder.filled.items()}
        for place, item in encoder.kept.items():
            outline[place] = type(item), take_fingerprint(item, self._losses)
        return outline

    def _list_elsewhere(self) -> set[int]:
        """Return the ids of the parts, and of the tensors that they have registered. These are saved by themselves."""
        modules = [part for part in self._parts.values() if isinstance(part, nn.Module)]
        return list_registered(modules) | set(map(id, self._parts.values()))


def convert_loss_state(saved: Mapping[str, Any]) -> dict[str, Any]:
    """Return the state of a loss, as release 0.13 has saved it, in the form of `PartStates.state_dict`."""
    state: dict[str, Any] = {}
    for table, attributes in saved.items():
        path = f"{LOSS_PATH}.{table.removesuffix('._buffers')}".rstrip(".")
        state.setdefault(path, {"settings": "", "attributes": {}})["attributes"].update(attributes)
    return state


def _is_loss(path: str) -> bool:
    return path.startswith(LOSS_PATH)


def _restore_attribute_(owner: Any, name: str, saved: Any) -> None:
    """Set an attribute of a loss. A container keeps its identity, since a hook may refer to it."""
    table = locate_attributes(owner).get(name, vars(owner))
    present = table.get(name)
    if type(saved) in (list, dict, set) and isinstance(present, type(saved)):
        refill_(present, saved)
    elif isinstance(present, nn.Parameter):
        present.data = saved
    else:
        table[name] = saved


def _read_attributes(path: str, part: Any) -> dict[str, Any]:
    """Return a part's attributes by name, except other parts. The name `WHOLE` stands for the part's `state_dict`."""
    if _is_loss(path):
        attributes = {name: table[name] for name, table in locate_attributes(part).items()}
        if isinstance(part, nn.Module) or not hasattr(part, "load_state_dict"):
            return attributes  # a module's `state_dict` would miss its plain attributes
        return {WHOLE: part} | {name: value for name, value in attributes.items() if is_plain(value)}
    if hasattr(part, "load_state_dict"):
        return {WHOLE: part}
    settings = {field.name: getattr(part, field.name, None) for field in fields(part)}
    attributes = settings | getattr(part, "__dict__", {})
    return {name: value for name, value in attributes.items() if not _holds_part(settings.get(name))}


def _hash_settings(value: Any) -> str:
    """Return a hash of a part's class and fields, which is the same in every process."""
    described: Any = value if isinstance(value, str | int | float | None) else type(value).__name__
    if is_dataclass(type(value)):
        described = [described, *(_hash_settings(getattr(value, field.name, None)) for field in fields(value))]
    elif isinstance(value, Mapping | list | tuple):
        described = list(map(_hash_settings, value.items() if isinstance(value, Mapping) else value))
    return hashlib.sha256(repr(described).encode()).hexdigest()


def _holds_part(setting: Any) -> bool:
    if isinstance(setting, list | tuple | dict):
        return any(map(_holds_part, setting.values() if isinstance(setting, dict) else setting))
    return is_dataclass(type(setting))


def _needs_object(value: Any) -> bool:
    """Return whether a value's state can only be loaded into an object of its kind, as a generator's."""
    return is_in_place(value) and not isinstance(value, torch.Tensor)


def fingerprint_classes(parts: Mapping[str, Any]) -> dict[str, int]:
    """Return a fingerprint of each class attribute of these parts, by a name such as "Rule.memory".

    All copies of a part share its class attributes. A fingerprint changes when the attribute does.
    """
    fingerprints = {}
    for part in parts.values():
        for cls in type(part).__mro__:
            for name, value in vars(cls).items():
                if not (name.startswith("__") or callable(value) or hasattr(value, "__get__")):
                    fingerprints[f"{cls.__name__}.{name}"] = take_fingerprint(value)
    return fingerprints
