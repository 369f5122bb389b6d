"""A learning rate that also carries the rates and options that a torch scheduler sets in each parameter group.

Algorithms, users' too, compute `learning_rate * schedule.at(worker)` and pass the result to an optimizer. A scheduler
may give each group another rate, and may set other options, as `OneCycleLR` sets the momentum. The returned float
carries these values to the optimizer.
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, Self, override


class GroupRate(NamedTuple):
    """The learning rate and the options that a scheduler has set in one parameter group.

    Args:
        factor: the group's learning rate, divided by the algorithm's learning rate.
        options: the other options that the scheduler has changed, such as "momentum".
    """

    factor: float
    options: Mapping[str, Any]


class ScheduledRate(float):
    """A float equal to `scale` times the last group's factor. Multiplication and division preserve its groups.

    Args:
        numbers: the index in `groups` of each parameter, by name.

    >>> rate = 0.5 * ScheduledRate(1.0, [GroupRate(4.0, {}), GroupRate(0.5, {"momentum": 0.9})], {"bias": 0})
    >>> rate, rate.options_of("bias"), rate.options_of("weight")
    (0.25, {'lr': 2.0}, {'momentum': 0.9, 'lr': 0.25})
    """

    scale: float
    groups: Sequence[GroupRate]
    numbers: Mapping[str, int]

    def __new__(cls, scale: float, groups: Sequence[GroupRate], numbers: Mapping[str, int]) -> Self:
        """Return the learning rate, which all code but the optimizer uses as a plain float."""
        rate = super().__new__(cls, scale * groups[-1].factor)
        rate.scale = scale
        rate.groups = groups
        rate.numbers = numbers
        return rate

    def options_of(self, parameter: str) -> dict[str, Any]:
        """Return the learning rate and the changed options of the group that has this parameter."""
        group = self.groups[self.numbers.get(parameter, -1)]
        return {**group.options, "lr": self.scale * group.factor}

    @override
    def __mul__(self, other: Any) -> Any:
        if not isinstance(other, int | float):
            return NotImplemented
        return ScheduledRate(self.scale * float(other), self.groups, self.numbers)

    __rmul__ = __mul__

    @override
    def __truediv__(self, other: Any) -> Any:
        return self * (1 / other)

    @override
    def __reduce__(self) -> tuple[Any, ...]:
        return float, (float(self),)
