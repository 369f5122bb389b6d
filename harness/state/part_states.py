"""The state that a user's parts of an algorithm keep in their attributes, for checkpoints."""

from collections.abc import Iterator, Mapping
from dataclasses import fields, is_dataclass
from typing import Any

import torch

from harness.state.stateful import can_overwrite, is_in_place, is_plain, load_, state_of

WHOLE = "state_dict()"  # stands in place of an attribute's name for a part that has its own `state_dict`


class PartStates:
    """Saves the attributes of one rank's parts that training has changed, or a part's own `state_dict`.

    Tensors and plain values are saved. So are generators and objects with a `state_dict`, if a new part has them
    already. Settings do not change in training, so a resume with other settings keeps these.

    Args:
        parts: the rank's copies of users' parts before it trains, by setting.
    """

    def __init__(self, parts: Mapping[str, Any]) -> None:
        self._parts = parts
        self._initial = {}
        self._objects = set()  # the attributes into whose initial object a state can be loaded
        for path, name, value in self._list_attributes():
            self._initial[path, name] = _take_fingerprint(value)
            if _needs_object(value):
                self._objects.add((path, name))

    def list_changed(self) -> dict[str, bool]:
        """Return for each attribute that has changed, such as "algorithm.combining.last", whether it can be saved."""
        return {f"{path}.{name}": self._can_save(path, name, value) for path, name, value in self._list_changed()}

    def state_dict(self) -> dict[str, Any]:
        """Return the class and the saved attributes of each part."""
        state: dict[str, Any] = {}
        for path, part in self._parts.items():
            state[path] = {"class": type(part).__name__, "attributes": {}}
        for path, name, value in self._list_changed():
            if self._can_save(path, name, value):
                state[path]["attributes"][name] = state_of(value)
        return state

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Restore what `state_dict` has returned. A part that the resume has replaced by another class starts anew."""
        for path, part in self._parts.items():
            if path not in state or state[path]["class"] != type(part).__name__:
                continue
            attributes = _read_attributes(part)
            for name, saved in state[path]["attributes"].items():
                present = attributes.get(name)
                if (path, name) in self._objects or can_overwrite(present, saved):
                    load_(present, saved)
                else:
                    object.__setattr__(part, name, saved)  # the dataclass may be frozen

    def explain_loss(self, changed: Mapping[str, bool] | None, is_moved: bool) -> str:
        """Return a warning if a resume cannot restore the parts as they were; "" if it can.

        Args:
            changed: the result of `list_changed` when the checkpoint was saved; None if its version did not save parts.
            is_moved: whether the checkpoint was saved in another layout.
        """
        if changed is None:
            return f"an earlier version wrote the checkpoint, which has no state of {', '.join(self._parts)}"
        unsaved = [name for name, is_saved in changed.items() if not is_saved]
        if unsaved:
            fix = "keep state in tensors, numbers, lists and dicts, or give the class state_dict and load_state_dict"
            return f"the checkpoint could not hold {', '.join(unsaved)}, so the run went on without that state: {fix}"
        if changed and is_moved:
            return f"the layout has changed, so all ranks went on with rank 0's {', '.join(changed)}"
        return ""

    def _list_attributes(self) -> Iterator[tuple[str, str, Any]]:
        for path, part in self._parts.items():
            for name, value in _read_attributes(part).items():
                yield path, name, value

    def _list_changed(self) -> Iterator[tuple[str, str, Any]]:
        for path, name, value in self._list_attributes():
            if (path, name) not in self._initial or self._initial[path, name] != _take_fingerprint(value):
                yield path, name, value

    def _can_save(self, path: str, name: str, value: Any) -> bool:
        return _needs_object(value) == ((path, name) in self._objects) and is_plain(state_of(value))


def _read_attributes(part: Any) -> dict[str, Any]:
    """Return a part's attributes by name, without the parts in it, which are saved by themselves."""
    if hasattr(part, "load_state_dict"):
        return {WHOLE: part}
    settings = {field.name: getattr(part, field.name, None) for field in fields(part)}
    attributes = settings | getattr(part, "__dict__", {})
    return {name: value for name, value in attributes.items() if not _holds_part(settings.get(name))}


def _holds_part(setting: Any) -> bool:
    if isinstance(setting, list | tuple | dict):
        return any(map(_holds_part, setting.values() if isinstance(setting, dict) else setting))
    return is_dataclass(type(setting))


def _needs_object(value: Any) -> bool:
    """Return whether a value's state can only be loaded into an object of its kind, as a generator's."""
    return is_in_place(value) and not isinstance(value, torch.Tensor)


def _take_fingerprint(value: Any) -> int:
    """Return a number that changes when the value does."""
    import cloudpickle  # noqa: PLC0415 - few runs need it

    try:
        return hash(cloudpickle.dumps(value))
    except Exception:  # a lock or an open file has no state that a checkpoint could lack
        return id(value)
