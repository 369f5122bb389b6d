"""The hints in a problem's file, from which algorithms get further defaults (harness/runner/defaults).

Hints are no part of the problem. A run records the values that they have given it, and not the hints themselves.
"""

from dataclasses import dataclass
from typing import Any, NamedTuple

from harness.rules import Component, NonNegative, Positive


class Suggestion(NamedTuple):
    """A value that replaces the default of a setting, unless the user has chosen that setting.

    Args:
        key: the setting as the user types it, such as "problem.l2".
        reason: the end of the note "... replaces the default, since ...".
    """

    key: str
    value: Any
    reason: str


@dataclass(frozen=True)
class BatchScaling(Component):
    """How the problem's own rate and budget follow the global batch. The settings are those of a `SharpRecipe`."""

    exponent: NonNegative
    critical_batch: Positive
    epochs: Positive


@dataclass(frozen=True)
class Hints(Component):
    """What a problem's file knows about its training, apart from a tuned recipe.

    Args:
        scaling: for a problem without a recipe. It gives no baseline, since faster settings exist.
        learning_rates: the rates of other optimizers than plain SGD, by the names of their classes.
        algorithms: settings of algorithms, by their option. They also hold for the options that extend it.
        measured_on: the settings of the data that the problem's rates were measured on, each as a value or as
            [lowest, highest]. With other values, trial steps find a stable rate.
    """

    scaling: BatchScaling | None = None
    learning_rates: dict[str, Positive] | None = None
    algorithms: dict[str, dict[str, Any]] | None = None
    measured_on: dict[str, Any] | None = None

    def has_other_data(self, problem: object) -> bool:
        """Return whether a problem's settings differ from `measured_on`."""
        for name, measured in (self.measured_on or {}).items():
            value = getattr(problem, name, None)
            if isinstance(measured, list) and value is not None:
                if not min(measured) <= value <= max(measured):
                    return True
            elif value != measured:
                return True
        return False


def get_hints(problem: Any) -> Hints:
    """Return the hints of a problem. A user's problem may have another setting of that name."""
    return problem.hints if isinstance(problem.hints, Hints) else Hints()
