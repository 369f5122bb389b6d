"""The highest default learning rate with which SGD is stable on the data of a logistic regression."""

import math

from harness.problems.base import Problem
from harness.runner.building.suiting import SGD_RATE
from harness.settings.defaults import Defaults

# These settings decide the curvature of the rows. The default rates suit the rows of the problem's own file.
_ROWS = ("path", "synthetic_features", "synthetic_nonzeros_per_sample")
# Gradient descent is stable below 2 / curvature. The curvature of the rows is estimated at the start, and falls as the
# model learns. The curvature of the regulariser stays, and gets an eighth of the limit.
_ROWS_LIMIT = 3.0
_L2_LIMIT = 0.25


def find_stable_rate(defaults: Defaults, problem: Problem) -> float:
    """Return the highest default rate of minibatch SGD; infinite if there is none, or the user has chosen a rate."""
    estimate_curvature = getattr(problem, "estimate_curvature", None)
    if estimate_curvature is None or not defaults.has(SGD_RATE):
        return math.inf
    inverse = getattr(problem, "l2", 0.0) / _L2_LIMIT
    if any(defaults.differs(f"problem.{name}") for name in _ROWS):
        inverse = max(inverse, estimate_curvature() / _ROWS_LIMIT)
    return 1 / inverse if 0 < inverse < math.inf else math.inf
