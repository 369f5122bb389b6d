"""Finds where a noisy curve reaches its target. This file has the only rule for that.

     gap    o                       o: an evaluation
              o     o               =: a block of the monotone fit, which is the mean of its evaluations
                ==+==
       0  - - - o - -x- - - o - -   x: the crossing, on the line between the centres (+) of two blocks
                      ===+===
                      o

The fit is an isotonic regression, so it has no parameter, and a monotone curve is its own fit. Unlike the first
evaluation that meets the target, its crossing does not come sooner if a noisy curve is evaluated more often.
The crossing never lies inside the first update. It is at most one evaluation before the first that meets the target,
or after the last that misses it.

A crossing is decided once the samples have grown by a quarter and two evaluations have followed it. Later evaluations
do not count, so a run that ends there gets the same crossing as a longer one.
"""

import math
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import accumulate, pairwise
from statistics import fmean

lazy import numpy as np  # --help need not wait for NumPy
lazy from scipy.optimize import isotonic_regression  # workers and most commands need not wait for SciPy

DECIDING_GROWTH = 1.25
ROUNDING = 1e-12  # the mean of equal values may differ from them by this fraction of the initial gap


@dataclass(frozen=True)
class Crossing:
    """The place at which a curve reaches its target.

    Args:
        position: the index of an evaluation, with the fraction of the way to the next one.
        samples: the sample count at that position.
        noise_samples: by how many samples the curve's noise may have moved it; 0 if the curve is monotone.
        is_decided: whether the curve is long enough that further evaluations would not move the crossing.
    """

    position: float
    samples: float
    noise_samples: float = 0.0
    is_decided: bool = False


def find_crossing(samples: Sequence[float], gaps: Sequence[float]) -> Crossing | None:
    """Return where the fit of a curve reaches the target; None if it does not.

    Args:
        samples: the sample count of each evaluation, from that of the initial model on.
        gaps: by how much each evaluation misses the target; at most 0 if it meets it.

    >>> find_crossing([0, 10, 20, 30, 40, 50], [9, 3, -1, 3, -1, -2]).position
    3.25
    """
    if gaps and gaps[0] <= 0:
        return Crossing(0.0, 0.0, is_decided=True)
    counts = list(accumulate(samples, max))  # the counts of asynchronous workers are estimates, and may fall
    crossing = None
    for last in range(1, len(gaps)):
        if crossing is None:
            is_due = gaps[last] <= 0  # only an evaluation that meets the target can give the fit a crossing
        else:  # fit again when the crossing could be decided, or when the curve ends
            is_due = counts[last] >= DECIDING_GROWTH * crossing.samples or last == len(gaps) - 1
        if not is_due:
            continue
        crossing = _find_crossing_of_fit(counts[: last + 1], gaps[: last + 1])
        if crossing and counts[last] >= DECIDING_GROWTH * crossing.samples and last >= crossing.position + 1:
            return replace(crossing, is_decided=True)
    return crossing


def read_fit_at(samples: Sequence[float], values: Sequence[float], fraction: float) -> float:
    """Return the value of a falling curve's fit after a fraction of its samples, on the line between two centres.

    >>> read_fit_at([0, 10, 20, 30, 40], [9, 3, 5, 1, 0], 0.5)  # 3 and 5 form a block, whose centre is at 15
    3.0
    """
    counts = list(accumulate(samples, max))
    fit = isotonic_regression(values, increasing=False)
    centres = [fmean(counts[start:end]) for start, end in pairwise(fit.blocks)]
    return float(np.interp(fraction * counts[-1], centres, fit.x[fit.blocks[:-1]]))


def _find_crossing_of_fit(samples: Sequence[float], gaps: Sequence[float]) -> Crossing | None:
    """Fit all these evaluations, and return the crossing of the fit, or None. The first one must miss the target."""
    fit = isotonic_regression(gaps, increasing=False)
    if fit.x[-1] > 0:
        return None
    fitted = fit.x.tolist()
    edges = fit.blocks.tolist()  # the index at which each block starts, and the end of the last block
    block = next(block for block, start in enumerate(edges) if fitted[start] <= 0)
    start, middle, end = edges[block - 1 : block + 2]  # the block start:middle misses the target, middle:end meets it
    # SciPy also pools equal values, as on a plateau. They are monotone already, so only the one at the edge counts.
    if len(set(gaps[start:middle])) == 1:
        start = middle - 1
    if len(set(gaps[middle:end])) == 1:
        end = middle + 1
    before = fmean(samples[start:middle])
    after = fmean(samples[middle:end])
    crossing_samples = before + (after - before) * fitted[start] / (fitted[start] - fitted[middle])

    # The centre of a long plateau lies far from its end. So confine the crossing to where the evaluations disagree.
    first_met = next(number for number, gap in enumerate(gaps) if gap <= 0)
    last_missed = max(number for number, gap in enumerate(gaps) if gap > 0)
    latest = min(last_missed + 1, len(gaps) - 1)
    crossing_samples = min(max(crossing_samples, samples[first_met - 1]), samples[latest])
    following = bisect_left(samples, crossing_samples, first_met, latest)
    spacing = samples[following] - samples[following - 1]
    position = following - (samples[following] - crossing_samples) / spacing if spacing else following
    return Crossing(position, crossing_samples, _measure_noise(samples, gaps, fitted, middle))


def _measure_noise(samples: Sequence[float], gaps: Sequence[float], fitted: Sequence[float], reached: int) -> float:
    """Return the number of samples over which the fit falls by one standard deviation of the evaluations.

    Args:
        reached: the index at which the fit meets the target. The curve before half of that sample count is ignored.
    """
    first = max(0, bisect_left(samples, samples[reached] / 2) - 1)
    distance = math.dist(gaps[first:], fitted[first:])
    if distance <= ROUNDING * gaps[0]:
        return 0.0
    freedom = max(1, len(fitted[first:]) - len(set(fitted[first:])))  # degrees of freedom: evaluations minus blocks
    deviation = distance / math.sqrt(freedom)
    return deviation * (samples[-1] - samples[first]) / (fitted[first] - fitted[-1])
