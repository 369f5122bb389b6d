"""Lowers a user's learning rate if stale updates make it unstable.

while a short trial blows up, or one at half the rate ends clearly lower:  halve the rate
"""

import math
from collections.abc import Hashable
from statistics import fmean

from harness.target import LOSS
from harness.tuning.trials import RATE, SEEDS, Search, Trial

NOISE = 0.05  # losses count as equal if they differ by less than this fraction of the initial one
MARGIN = 8  # the rate falls at most to 1 / (this times the stale updates); a fault below that has another cause


def lower_unstable_rate(case: Hashable, rate: float, epochs: float, stale_updates: int) -> Search[float]:
    """Return the first stable one of `rate`, its half and so on; `rate` if none is. The trials have no target."""
    candidate = rate
    loss = yield from _measure_loss(case, candidate, epochs)
    while candidate >= rate / (MARGIN * stale_updates):
        halved_loss = yield from _measure_loss(case, candidate / 2, epochs)
        if loss <= NOISE and loss <= halved_loss + NOISE:
            return candidate
        candidate /= 2
        loss = halved_loss
    return rate


def _measure_loss(case: Hashable, rate: float, epochs: float) -> Search[float]:
    """Return how far a trial's loss has risen, as a fraction of the initial one; infinity if the trial fails."""
    (result,) = yield [Trial(case, ((RATE, rate),), SEEDS[0], epochs, "curve", epochs / 2, metric=LOSS)]
    if not result.curve:
        return math.inf
    initial, *later = (loss for _, loss in result.curve)
    return (fmean(later) - initial) / (abs(initial) or 1.0)
