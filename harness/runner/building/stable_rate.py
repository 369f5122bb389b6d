"""The highest default learning rate with which SGD is stable on the data of a logistic regression."""

import math

from harness.problems.base import Problem
from harness.runner.building.suiting import SGD_RATE
from harness.settings.defaults import Defaults

# These settings decide the curvature of the rows. The default rates suit the rows of the problem's own file.
_ROWS = ("path", "synthetic_features", "synthetic_nonzeros_per_sample")
_NEGLIGIBLE_L2 = 1e-6  # up to here the limit of those rows is above the default rates
_LIMIT = 1.5  # gradient descent is stable below 2 / curvature, and minibatches need a margin
# Without a regulariser the margins grow, and so much of the initial curvature soon vanishes: half that of the default
# rows. A regulariser prevents this. Both numbers are fitted to runs with a global batch of 4096.
_VANISHING = 1.5e-3
_KEPT_BY_L2 = 100.0


def find_stable_rate(defaults: Defaults, problem: Problem) -> float:
    """Return the highest default rate of minibatch SGD; infinite if there is none, or the user has chosen a rate."""
    estimate_curvature = getattr(problem, "estimate_curvature", None)
    if estimate_curvature is None or not defaults.has(SGD_RATE):
        return math.inf
    l2 = getattr(problem, "l2", 0.0)
    if l2 <= _NEGLIGIBLE_L2 and not any(defaults.differs(f"problem.{name}") for name in _ROWS):
        return math.inf
    curvature = estimate_curvature() - max(0.0, _VANISHING - _KEPT_BY_L2 * l2)
    return _LIMIT / curvature if 0 < curvature < math.inf else math.inf
