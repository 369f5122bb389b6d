"""Class attributes of algorithms that `takes` and `compared_with` have replaced."""

from typing import Any


class _Flag:
    """Whether an attribute of the class has one of these values."""

    def __init__(self, attribute: str, *values: str) -> None:
        self._attribute = attribute
        self._values = values

    def __get__(self, instance: Any, owner: type) -> bool:
        return getattr(owner, self._attribute) in self._values


has_kernel = _Flag("takes", "samples", "rows")
visits_rows = _Flag("takes", "rows")
deals_samples = _Flag("takes", "own")
trains = _Flag("compared_with", "sgd", "itself")
own_baseline = _Flag("compared_with", "itself")
