"""Records how a run has evaluated a loss that mixes means and sums, so that two definitions are never compared.

Such a loss is averaged over batches. Releases up to 0.12 pooled all evaluated samples into one batch, and their runs
and tunings go on doing so when they are resumed.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from harness.problems.base import Problem

KEY = "mixed_loss"
AVERAGED = "averaged"
POOLED = "pooled"


def describe_mixed_loss(problem: "Problem") -> dict[str, str | None]:
    """Return the manifest's entry for `problem=custom`, which is None for other losses. Other problems have none."""
    if not hasattr(problem, "mixed_loss_batch_size"):
        return {}
    if not problem.loss_terms.is_mixed:
        return {KEY: None}
    return {KEY: POOLED if problem._pools_mixed_loss else AVERAGED}


def read_definition(manifest: Mapping[str, Any]) -> str | None:
    """Return how a recorded run has evaluated its loss if that is mixed; None if it is known not to be."""
    return manifest.get(KEY, POOLED)


def has_same_definition(problem: "Problem", manifest: Mapping[str, Any]) -> bool:
    """Return whether a recorded run on a problem has evaluated the loss as it is evaluated now."""
    return describe_mixed_loss(problem).get(KEY) in (None, read_definition(manifest))


def keep_definition(problem: "Problem", manifest: Mapping[str, Any]) -> "Problem":
    """Return the problem of a resumed run, which evaluates its loss as the run has done so far."""
    return problem.with_findings({"_pools_mixed_loss": True}) if read_definition(manifest) == POOLED else problem
