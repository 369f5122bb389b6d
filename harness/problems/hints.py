"""The hints in a problem's file, from which algorithms get further defaults (harness/runner/defaults).

Hints are not part of a problem's identity. A run records the settings that result from them, and not the hints.
"""

from dataclasses import dataclass
from typing import Any, NamedTuple

from harness.errors import require
from harness.rules import Component, Count, Positive, UpToOne


class Suggestion(NamedTuple):
    """A value that replaces the default of a setting, unless the user has chosen that setting."""

    key: str  # the setting as the user types it, such as "problem.l2"
    value: Any
    reason: str  # the end of the note "... replaces the default, since ..."


@dataclass(frozen=True)
class BatchScaling(Component):
    """How the problem's own rate and budget follow the global batch. The settings are those of a `SharpRecipe`."""

    exponent: UpToOne
    critical_batch: Positive
    epochs: Positive


@dataclass(frozen=True)
class Hints(Component):
    """A problem's defaults for training, other than a tuned recipe.

    Args:
        scaling: how rate and budget follow the batch without a recipe. It gives no baseline: faster settings exist.
        learning_rates: the rates of other optimizers than plain SGD, by the names of their classes or options.
        algorithms: settings for each option of `algorithm`. They also hold for the options that extend that one.
        measured_on: the settings of the data that the problem's rates were measured on, each as a value or as
            [lowest, highest]. With other values, trial steps find a stable rate.
        torchvision_name: the folder of the problem's images below a root of torchvision, such as "MNIST".
        optimizer: the option of `algorithm/optimizer` that replaces a default of plain SGD. A recipe goes before it.
        unmerged_samples: the most samples of other workers that a replica of a shared model may miss between two
            merges; None for the usual limit, which holds only for more than two replicas.
    """

    scaling: BatchScaling | None = None
    learning_rates: dict[str, Positive] | None = None
    algorithms: dict[str, dict[str, Any]] | None = None
    measured_on: dict[str, Any] | None = None
    torchvision_name: str | None = None
    optimizer: str | None = None
    unmerged_samples: Count | None = None

    def find_rate(self, optimizer: str) -> float | None:
        """Return the rate for the name of an optimizer's class, in any case; None if there is none."""
        rates = {name.lower(): rate for name, rate in (self.learning_rates or {}).items()}
        return rates.get(optimizer.lower())

    def has_other_data(self, problem: object) -> bool:
        """Return whether a problem's settings differ from `measured_on`.

        Raises:
            UserError: if that names a setting which the problem lacks, or has a list that is no range of its values.
        """
        for name, measured in (self.measured_on or {}).items():
            field = f"problem.training_hints.measured_on.{name}"
            require(hasattr(problem, name), field, "must name a setting of the problem", measured)
            value = getattr(problem, name)
            if isinstance(measured, list):
                is_range = len(measured) == 2 and all(isinstance(number, int | float) for number in (*measured, value))
                require(is_range, field, "must be one value, or [lowest, highest] for a number", measured)
                if not measured[0] <= value <= measured[1]:
                    return True
            elif value != measured:
                return True
        return False


def get_hints(problem: Any) -> Hints:
    """Return the hints of a problem, which are empty if it has none."""
    return problem.training_hints or Hints()
