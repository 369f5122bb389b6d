"""The steps to the target as a function of the global batch (McCandlish et al., arXiv:1812.06162).

    S(B) = S_min * (1 + B_crit / B)

Below the critical batch size B_crit, the steps fall almost in proportion to the batch size; above it they hardly fall.
Both constants are specific to a model, an optimizer and a target.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from statistics import geometric_mean

import numpy as np

FEWEST_BATCHES = 3  # two batch sizes determine both constants, and a third checks them
# The fit holds if it is this close to the mean steps of every batch size, or within their standard error.
TOLERANCE = 0.15
BEYOND = 64  # the search for B_crit extends this factor beyond the measured batch sizes
POINTS = 2000  # the number of candidates for B_crit


@dataclass(frozen=True)
class CriticalBatch:
    """The fit of S(B) to the steps of tuned runs.

    Args:
        least_steps, batch: S_min and B_crit.
        low, high: the 95% interval of B_crit; 0 or infinity where the runs set no bound.
        error: the fit's largest relative error against the mean steps of a batch size.
        holds: whether the fit is close enough to predict with.
    """

    least_steps: float
    batch: float
    low: float
    high: float
    error: float
    holds: bool

    def steps(self, batch: float) -> float:
        """Return the predicted steps to the target for a global batch size."""
        return self.least_steps * (1 + self.batch / batch)


def fitted(steps: Mapping[int, Sequence[float]], quantile: Callable[[int], float]) -> CriticalBatch | None:
    """Fit the formula to log(steps) by least squares; return None for too few batch sizes.

    Args:
        steps: the steps to the target of each seed, by global batch.
        quantile: returns the 97.5% quantile of Student's t for some degrees of freedom.

    >>> fit = fitted({size: [30 * (1 + 20 / size)] * 2 for size in (4, 16, 128)}, lambda freedom: 2.8)
    >>> round(fit.least_steps), round(fit.batch), fit.holds
    (30, 20, True)
    """
    if len(steps) < FEWEST_BATCHES:
        return None
    points = [(batch, math.log(count)) for batch, runs in steps.items() for count in runs]
    batches, log_steps = np.array(points).T  # each of shape (runs,)
    grid = np.geomspace(min(steps) / BEYOND, max(steps) * BEYOND, POINTS)  # the candidates for B_crit
    log_s_min = log_steps - np.log1p(grid[:, None] / batches)  # the formula solved for S_min; shape (candidates, runs)
    variances = log_s_min.var(axis=1)  # the best S_min is the mean, so this is each candidate's mean squared residual
    freedom = len(batches) - 2  # the degrees of freedom: the runs, less the two fitted constants
    b_crit = float(grid[variances.argmin()])
    s_min = math.exp(log_s_min[variances.argmin()].mean())
    # The interval has the candidates that an F test cannot tell from the best. For one constant, F is t squared.
    inside = grid[variances <= variances.min() * (1 + quantile(freedom) ** 2 / freedom)].tolist()
    low = inside[0] if inside[0] > grid[0] else 0.0
    high = inside[-1] if inside[-1] < grid[-1] else math.inf
    errors = {batch: abs(s_min * (1 + b_crit / batch) / geometric_mean(runs) - 1) for batch, runs in steps.items()}
    holds = all(error <= max(TOLERANCE, _compute_standard_error(steps[batch])) for batch, error in errors.items())
    return CriticalBatch(s_min, b_crit, low, high, max(errors.values()), holds)


def _compute_standard_error(runs: Sequence[float]) -> float:
    mean = math.log(geometric_mean(runs))
    return math.sqrt(sum((math.log(steps) - mean) ** 2 for steps in runs) / max(1, len(runs) - 1) / len(runs))
