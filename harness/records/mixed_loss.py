"""Records how a run has evaluated a loss that mixes means and sums, so that two definitions are never compared.

Such a loss is averaged over batches. Releases up to 0.12 pooled all evaluated samples into one batch, and their runs
and tunings go on doing so when they are resumed.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from harness.problems.base import Problem

KEY = "mixed_loss"  # the key in a manifest. Its value is one of the two below, or None
AVERAGED = "averaged"
POOLED = "pooled"


def describe_mixed_loss(problem: "Problem") -> dict[str, str | None]:
    """Return the manifest's entry for `problem=custom`: None unless its loss is mixed. Other problems have no entry."""
    if not hasattr(problem, "mixed_loss_batch_size"):  # only `problem=custom` has this setting
        return {}
    if not problem.loss_terms.is_mixed:
        return {KEY: None}
    return {KEY: POOLED if problem._pools_mixed_loss else AVERAGED}


def read_definition(manifest: Mapping[str, Any]) -> str | None:
    """Return how a recorded run has evaluated a mixed loss, `AVERAGED` or `POOLED`; None if the loss is not mixed."""
    return manifest.get(KEY, POOLED)  # without the entry, a mixed loss was pooled


def has_same_definition(problem: "Problem", manifest: Mapping[str, Any]) -> bool:
    """Return whether a recorded run on a problem has evaluated the loss as it is evaluated now."""
    return describe_mixed_loss(problem).get(KEY) in (None, read_definition(manifest))


def keep_definition(problem: "Problem", manifest: Mapping[str, Any]) -> "Problem":
    """Return the problem of a resumed run, which evaluates its loss as the run has done so far."""
    return problem.with_findings({"_pools_mixed_loss": True}) if read_definition(manifest) == POOLED else problem
