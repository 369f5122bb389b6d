"""Records how a run has evaluated a loss that mixes means and sums, so that two definitions are never compared.

Such a loss is averaged over batches. A run whose manifest says that it has pooled all evaluated samples into one batch
goes on doing so when it is resumed.
"""

from collections.abc import Mapping
from typing import Any

lazy from harness.problems.base import Problem

KEY = "mixed_loss"  # the key in a manifest. Its value is one of the two below, or None
AVERAGED = "averaged"
POOLED = "pooled"


def describe_mixed_loss(problem: Problem) -> dict[str, str | None]:
    """Return the manifest's entry for `problem=custom`: None unless its loss is mixed. Other problems have no entry."""
    if not hasattr(problem, "mixed_loss_batch_size"):  # only `problem=custom` has this setting
        return {}
    if not problem.loss_terms.is_mixed:
        return {KEY: None}
    return {KEY: POOLED if problem._old_ways.pools_mixed_loss else AVERAGED}


def has_same_definition(problem: Problem, manifest: Mapping[str, Any]) -> bool:
    """Return whether a recorded run on a problem has evaluated the loss as it is evaluated now."""
    return describe_mixed_loss(problem).get(KEY) in (None, manifest.get(KEY))
