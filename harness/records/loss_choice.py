"""Records which of a model's several scalars a run minimises, so that a resumed run keeps its loss."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from harness.problems.base import Problem

KEY = "loss_choice"  # the key in a manifest. Its value is one of the two below
TOTAL = "total"
FIRST = "first"


def keep_loss_choice(problem: Problem, manifest: Mapping[str, Any]) -> Problem:
    """Return the problem of a resumed run, which minimises the scalar that the run has minimised so far."""
    return problem.with_findings({"_takes_first_scalar": True}) if manifest.get(KEY) == FIRST else problem
