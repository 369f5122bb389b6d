"""Records on which test samples a run has measured its curves, so that a resumed run goes on with the same ones.

The curves use a fair sample of a test stream, and no random `collate_fn`. A manifest may say instead that they use the
stream's first samples, and any `collate_fn`. The summary has the whole test set in both cases.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from harness.problems.base import Problem

KEY = "curve_samples"  # the key in a manifest. Its value is one of the two below
FAIR = "fair"
FIRST = "first"


def keep_curve_samples(problem: Problem, manifest: Mapping[str, Any]) -> Problem:
    """Return the problem of a resumed run, whose curves use the test samples that they have used so far."""
    return problem.with_findings({"_has_old_test_samples": True}) if manifest.get(KEY) == FIRST else problem
