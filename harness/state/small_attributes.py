"""Notes which numbers, texts and small tensors training changes in the attributes of a model and its loss.

The values are plain data, so they reach the process that evaluates, where `changed_attributes.py` tries them.
"""

from collections.abc import Mapping
from typing import Any

import torch

from harness.environment.torch_private import _disable_current_modes
from harness.state.kept_attributes import locate_attributes
from harness.state.lazy_copies import is_ordinary

MODEL_PATH = "model"  # the name of the model in messages
_SMALL_ELEMENTS = 4096


class SmallAttributes:
    """The attributes of some objects, with the values that they had when each object was added."""

    def __init__(self) -> None:
        self._owners: dict[str, tuple[Any, bool]] = {}
        self._initial: dict[str, Any] = {}

    def add(self, owners: Mapping[str, Any], tensors_too: bool = False) -> None:
        """Watch the result of `list_owners`, and keep it alive. Of two objects with one path, the first counts.

        Args:
            tensors_too: whether buffers and parameters count as attributes.
        """
        for path, owner in owners.items():
            if path not in self._owners:
                self._owners[path] = owner, tensors_too
                self._initial |= _read_values(path, owner, tensors_too)

    def list_changed(self) -> dict[str, Any]:
        """Return the present values of the changed attributes, by full name. A tensor is a number or a nested list."""
        changed = {}
        for path, (owner, tensors_too) in self._owners.items():
            for name, value in _read_values(path, owner, tensors_too).items():
                if value != self._initial.get(name):
                    changed[name] = value
        return changed


def assign_values_(owners: Mapping[str, Any], tensors_too: bool, values: Mapping[str, Any]) -> None:
    """Give those attributes that some objects have the values of `SmallAttributes.list_changed`."""
    for path, owner in owners.items():
        for name, table in locate_attributes(owner, tensors_too).items():
            value = values.get(f"{path}.{name}")
            present = table[name]
            if value is not None and torch.is_tensor(present):
                table[name] = torch.tensor(value, dtype=present.dtype, device=present.device)
            elif value is not None:
                table[name] = torch.tensor(value) if isinstance(value, list) else value


def _read_values(path: str, owner: Any, tensors_too: bool) -> dict[str, Any]:
    values = {}
    for name, table in locate_attributes(owner, tensors_too).items():
        value = table[name]
        if isinstance(value, float):
            values[f"{path}.{name}"] = float(value)  # NumPy's float64 is one too
        elif type(value) in (bool, int, str) and name != "training":
            values[f"{path}.{name}"] = value
        elif is_ordinary(value) and value.numel() <= _SMALL_ELEMENTS and not value.is_complex():
            with _disable_current_modes():
                values[f"{path}.{name}"] = value.tolist()
    return values
