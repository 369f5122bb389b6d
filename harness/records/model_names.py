"""Records whether a run has kept the wrappers of `torch.compile`, whose names are then in its checkpoints."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from harness.problems.base import Problem

KEY = "model_names"  # the key in a manifest. Its value is one of the two below
PLAIN = "plain"
WRAPPED = "wrapped"


def keep_model_names(problem: Problem, manifest: Mapping[str, Any]) -> Problem:
    """Return the problem of a resumed run, whose model has the names that it has had so far."""
    return problem._copy_with_wrappers() if manifest.get(KEY) == WRAPPED else problem
