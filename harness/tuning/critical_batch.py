"""The steps to the target as a function of the global batch (McCandlish et al., arXiv:1812.06162).

    S(B) = S_min * (1 + B_crit / B)

Below the critical batch size B_crit a larger batch saves steps almost in proportion, and above it hardly any. Both
constants belong to one model, optimizer and target.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from statistics import geometric_mean

import numpy as np

FEWEST_BATCHES = 3  # two give both constants, and a third checks them
TOLERANCE = 0.15  # the fit holds if it is this close to the mean steps of every batch, or within their standard error
BEYOND = 64  # critical batch sizes are searched for up to this factor outside of the measured ones
POINTS = 2000


@dataclass(frozen=True)
class CriticalBatch:
    """The fit to the steps of tuned runs.

    Args:
        least_steps, batch: S_min and B_crit.
        low, high: the 95% interval of B_crit; 0 or infinity where the runs set no bound.
        error: the largest relative distance of the fit from the mean steps of a batch.
        holds: whether the fit is close enough to predict with.
    """

    least_steps: float
    batch: float
    low: float
    high: float
    error: float
    holds: bool

    def steps(self, batch: float) -> float:
        """Return the steps to the target with a global batch."""
        return self.least_steps * (1 + self.batch / batch)


def fitted(steps: Mapping[int, Sequence[float]], quantile: Callable[[int], float]) -> CriticalBatch | None:
    """Fit the formula to the logarithms of steps, by least squares; return None for too few batches.

    Args:
        steps: the steps to the target of each seed, by global batch.
        quantile: returns the 97.5% quantile of Student's t for some degrees of freedom.

    >>> fit = fitted({size: [30 * (1 + 20 / size)] * 2 for size in (4, 16, 128)}, lambda freedom: 2.8)
    >>> round(fit.least_steps), round(fit.batch), fit.holds
    (30, 20, True)
    """
    if len(steps) < FEWEST_BATCHES:
        return None
    batches, logarithms = np.array([(batch, math.log(each)) for batch, runs in steps.items() for each in runs]).T
    grid = np.geomspace(min(steps) / BEYOND, max(steps) * BEYOND, POINTS)
    implied = logarithms - np.log1p(grid[:, None] / batches)  # log S_min, (critical batch sizes, runs)
    variances, freedom = implied.var(axis=1), len(batches) - 2
    best, least = float(grid[variances.argmin()]), math.exp(implied[variances.argmin()].mean())
    inside = grid[variances <= variances.min() * (1 + quantile(freedom) ** 2 / freedom)].tolist()  # an F test
    low, high = inside[0] if inside[0] > grid[0] else 0.0, inside[-1] if inside[-1] < grid[-1] else math.inf
    errors = {batch: abs(least * (1 + best / batch) / geometric_mean(runs) - 1) for batch, runs in steps.items()}
    holds = all(error <= max(TOLERANCE, _standard_error(steps[batch])) for batch, error in errors.items())
    return CriticalBatch(least, best, low, high, max(errors.values()), holds)


def _standard_error(runs: Sequence[float]) -> float:
    mean = math.log(geometric_mean(runs))
    return math.sqrt(sum((math.log(each) - mean) ** 2 for each in runs) / max(1, len(runs) - 1) / len(runs))
