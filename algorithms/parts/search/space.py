"""A search space: the values that a setting may have, as they are written in YAML.

uniform(low, high)          uniform between the two
log_uniform(low, high)      uniform on a log scale: as many values from 0.01 to 0.1 as from 0.1 to 1
one_of(value, value, ...)   one of these values
"""

import math
import re
from dataclasses import dataclass
from typing import Self

import numpy as np

from harness.errors import require

FORM = r"(uniform|log_uniform|one_of)\(([^()]*)\)"


@dataclass(frozen=True)
class Range:
    """The values that one setting may have.

    Args:
        kind: uniform, log_uniform or one_of.
        numbers: the lowest and the highest value, or all values.
    """

    kind: str
    numbers: tuple[float, ...]

    @classmethod
    def read(cls, field: str, text: str) -> Self:
        """Parse a range as it is written in YAML, and raise a `UserError` if the text is not a valid range.

        >>> Range.read("space.batch_size", "one_of(16, 32)")
        Range(kind='one_of', numbers=(16, 32))
        """
        rule = "must be uniform(low, high), log_uniform(low, high) or one_of(value, value, ...)"
        form = re.fullmatch(FORM, text.strip())
        require(form is not None, field, rule, text)
        assert form is not None
        kind = form[1]
        parts = [part.strip() for part in form[2].split(",")]
        try:
            numbers = tuple(int(part) if re.fullmatch(r"[+-]?\d+", part) else float(part) for part in parts)
        except ValueError:
            numbers = ()
        require(bool(numbers) and all(map(math.isfinite, numbers)), field, rule, text)
        if kind != "one_of":
            require(len(numbers) == 2 and numbers[0] < numbers[1], field, "must have two numbers, low < high", text)
            require(kind == "uniform" or numbers[0] > 0, field, "must begin above 0", text)
        return cls(kind, numbers)

    def draw(self, random: np.random.Generator) -> float:
        """Return a random value."""
        if self.kind == "one_of":
            return self.numbers[random.integers(len(self.numbers))]
        return self._unscale(random.uniform(*self._scale_ends()))

    def grid(self, points: int) -> list[float]:
        """Return the grid's values: all values of `one_of`, or `points` evenly spaced values including both ends.

        >>> Range("log_uniform", (0.01, 1.0)).grid(3)
        [0.01, 0.1, 1.0]
        """
        if self.kind == "one_of":
            return list(self.numbers)
        inner = np.linspace(*self._scale_ends(), points)[1:-1]
        rounded = [float(f"{self._unscale(scaled):.12g}") for scaled in inner]  # removes floating-point noise
        return [float(self.numbers[0]), *rounded, float(self.numbers[1])]

    def extremes(self, drawn: bool) -> tuple[float, ...]:
        """Return the values to validate: all values of `one_of`, or the lowest and the highest value of a range.

        Args:
            drawn: whether values are drawn at random, in which case the upper end itself does not occur.
        """
        if self.kind == "one_of" or not drawn:
            return self.numbers
        return self.numbers[0], math.nextafter(self.numbers[1], self.numbers[0])

    def _scale_ends(self) -> tuple[float, float]:  # the ends on the scale on which values are uniform
        low, high = self.numbers
        return (math.log(low), math.log(high)) if self.kind == "log_uniform" else (low, high)

    def _unscale(self, scaled: float) -> float:
        return float(math.exp(scaled) if self.kind == "log_uniform" else scaled)
