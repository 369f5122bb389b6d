"""Reads the attributes of a model or a loss between passes, to find those that training changes."""

import itertools
from collections.abc import Collection, Mapping
from typing import Any

from harness.state.attributes import Attribute
from harness.state.buffers import checksum
from harness.state.fingerprints import take_fingerprint
from harness.state.kept_attributes import KeptAttributes, locate_attributes
from harness.state.lazy_copies import is_ordinary

_HASHED_ELEMENTS = 2**14  # hashing a vocabulary or a frozen network would take seconds


class AttributeReadings:
    """The attributes of the model or of the loss, with their values before and after each pass."""

    def __init__(self, owners: Mapping[str, Any], tensors_too: bool) -> None:
        self._owners = owners
        self._tensors_too = tensors_too
        self._readings: list[dict[Attribute, float | str]] = []

    def keep(self) -> KeptAttributes:
        """Return a context that restores the attributes at its end, or singly by `restore`."""
        return KeptAttributes(self._owners, self._tensors_too)

    def take_reading(self) -> None:
        """Record the current value of each attribute: a number as it is, and anything else as a hash in a string."""
        owner_ids = set(map(id, self._owners.values()))
        reading = {}
        for path, owner in self._owners.items():
            for name, table in locate_attributes(owner, self._tensors_too).items():
                value = table[name]
                if type(value) in (int, float):
                    reading[path, name] = value
                elif isinstance(value, list | dict | set) and len(value) > _HASHED_ELEMENTS:
                    reading[path, name] = str(_hash_items(value))
                elif is_ordinary(value) and value.numel() > _HASHED_ELEMENTS:
                    reading[path, name] = str(checksum(value.contiguous()))
                else:
                    reading[path, name] = str(fingerprint_attribute(value, owner_ids))
        self._readings.append(reading)

    def is_settled(self, attribute: Attribute) -> bool:
        """Return whether the last pass has left an attribute's value as it was."""
        return self._readings[-1].get(attribute) == self._readings[-2].get(attribute)

    def list_changed(self) -> list[Attribute]:
        """Return the attributes that differ between the readings, with the numbers first."""
        changed = []
        for path, name in self._readings[-1]:
            values = {repr(reading.get((path, name))) for reading in self._readings}  # as a text, nan equals itself
            if len(values) > 1 and name != "training":  # evaluation sets the mode itself
                changed.append((path, name))
        # A dry run restores only the first few singly, and hashed values are mostly activations.
        return sorted(changed, key=lambda attribute: isinstance(self._readings[-1][attribute], str))


def fingerprint_attribute(value: Any, elsewhere: Collection[int]) -> int:
    """Return the result of `take_fingerprint`, which cannot see the position of an `itertools.count`."""
    return hash(repr(value)) if type(value) is itertools.count else take_fingerprint(value, elsewhere)


def _hash_items(container: list | dict | set) -> int:
    """Return a hash of a container's items, in which a tensor counts by its identity; its length if that fails."""
    try:
        return hash(tuple(container.values() if isinstance(container, dict) else container))
    except TypeError:
        return len(container)
