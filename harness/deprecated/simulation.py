"""Warns that a prediction builds its own simulation, and ignores a subclass's `Simulated.simulation`."""

import warnings
from typing import Any

from hardware.base import Execution
from harness.core.program.program import Program


def warn_in_predictions(cls: Any) -> None:
    """Let a class that overrides `simulation` warn when it runs a program with fake tensors."""
    followed = cls.followed

    def warn_and_follow(self: Any, program: Program, *arguments: Any, **options: Any) -> Execution:
        if program.problem.is_fake:
            fix = "override `followed`, and change the simulation in the `begin` of a `Follower`"
            warnings.warn(f"{type(self).__qualname__}.simulation has no effect on a prediction: {fix}", stacklevel=1)
        return followed(self, program, *arguments, **options)

    cls.followed = warn_and_follow
