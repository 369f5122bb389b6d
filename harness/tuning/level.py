"""Takes a target from sequential training, for a tuning or a searched run that has none.

The target lies nine tenths of the way from the initial value of the metric to the best value that one worker has
halfway through the budget, at its best learning rate. Each part of that rule has its reason:

    best rate     a default rate may be far too low, or blow up
    halfway       a schedule that follows the budget cannot be lengthened, and parallel runs need more samples
    nine tenths   the best value may lie on a noisy plateau, or at an accuracy of 1, which other seeds only touch

If the metric falls and stays positive, that distance is measured on a log scale. Otherwise a regression whose loss
falls by a factor of 1000 would meet its target at 100 times its final loss.
"""

import math
from collections.abc import Hashable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from statistics import median_low

import numpy as np
lazy from scipy.optimize import isotonic_regression  # most commands need not wait for SciPy

from harness.errors import UserError
from harness.target import LOSS, Target
from harness.tuning.learning_rate import COARSE, DOUBLE, FURTHEST, SEEDS, point_of, rate_at
from harness.tuning.trials import RATE, Result, Search, Trial

FRACTION = 0.9  # the target lies at this fraction of the way from the initial value to the best one
RATES_PER_SIDE = 3  # the coarse rates on each side of the first one, which span a factor of 64 in each direction
ROUGH_FRAC = 0.125  # the coarse rates train for this fraction of the budget
ROUGH_STEPS = 64  # and for at least this many steps, if the budget has them


@dataclass(frozen=True)
class Learning:
    """How far sequential training gets at one learning rate.

    Args:
        epochs: the budget.
        initial: the value of the metric for the initial model.
        halfway: its value halfway through the budget, on the monotone fit. It is better than `initial`.
    """

    rate: float
    epochs: float
    initial: float
    halfway: float

    @property
    def level(self) -> float:
        """The value of the target, without the digits that hardly change its distance from `halfway`.

        >>> Learning(1, 10, 500, 0.5).level, Learning(1, 10, 0.1, 1.0).level, Learning(1, 10, -1.0, -1.2).level
        (1.0, 0.91, -1.18)
        """
        if 0 < self.halfway < self.initial:
            level = self.initial * (self.halfway / self.initial) ** FRACTION
        else:
            level = self.initial + FRACTION * (self.halfway - self.initial)
        margin = abs(level - self.halfway) or math.ulp(level)
        return round(level, -math.floor(math.log10(margin / 2)))

    def format_override(self, target: Target) -> str:
        """Return the override that gives this level to a target without a value."""
        return f"target.{name_level(target)}={self.level}"

    def explain(self, target: Target) -> str:
        """Return a sentence that says which target is taken, and where it comes from."""
        scale = ", on a log scale," if 0 < self.halfway < self.initial else ""
        return (
            f"{self.format_override(target)} lies {FRACTION:.0%} of the way{scale} from the initial {target.metric} of "
            f"{self.initial:.4g} to the {self.halfway:.4g} that one worker has after {self.epochs / 2:.3g} of "
            f"{self.epochs:.3g} epochs at its best rate, {self.rate:g}"
        )


def name_level(target: Target) -> str:
    """Return the field of a target that takes a level: `loss`, which a recipe can keep, or else `value`."""
    return "loss" if target.metric == LOSS else "value"


def read_halfway(samples: Sequence[float], values: Sequence[float], rises: bool) -> float:
    """Return the value of a curve's monotone fit at half of its samples.

    `read_fit_at` joins the centres of the fit's flat stretches, which is too high if a curve is flat from early on.

    >>> read_halfway([0, 10, 20, 30, 40], [9.0, 4.0, 1.0, 3.0, 1.0], rises=False)
    2.0
    """
    fit = isotonic_regression(values, increasing=rises)
    return float(np.interp(samples[-1] / 2, samples, fit.x))


def find_best_learning(
    case: Hashable, target: Target, rate: float, epochs: float, step_epochs: float = 0.0
) -> Search[Learning]:
    """Search for the learning rate with which a sequential case is furthest halfway through its budget of `epochs`.

    The search starts from `find_rough_learning`, and doubles or halves the rate while that helps.

    Raises:
        UserError: if no rate improves the metric.
    """
    rough = yield from find_rough_learning(case, target, rate, epochs, step_epochs)
    return (yield from climb_rates(case, target, [point_of(rough.rate)], epochs, DOUBLE))


def find_rough_learning(
    case: Hashable, target: Target, rate: float, epochs: float, step_epochs: float = 0.0
) -> Search[Learning]:
    """Try coarse rates around `rate` for a small part of the budget, and return the one that gets furthest.

    Args:
        step_epochs: the epochs of one step.

    Raises:
        UserError: if no rate improves the metric, even with the whole budget.
    """
    start = COARSE * round(point_of(rate) / COARSE)  # runs with similar rates try the same ones
    points = range(start - RATES_PER_SIDE * COARSE, start + RATES_PER_SIDE * COARSE + 1, COARSE)
    short_epochs = max(ROUGH_FRAC * epochs, ROUGH_STEPS * step_epochs)
    if short_epochs < epochs:
        with suppress(UserError):  # a metric may begin flat
            return (yield from climb_rates(case, target, points, short_epochs, COARSE))
    return (yield from climb_rates(case, target, points, epochs, COARSE))


def climb_rates(
    case: Hashable, target: Target, points: Sequence[int], epochs: float, stride: int, most_trials: float = math.inf
) -> Search[Learning]:
    """Try some points of the grid, and then the neighbours of the best one, until neither of them gets further.

    Raises:
        UserError: if no rate improves the metric.
    """
    start = median_low(points)
    results: dict[int, Result] = {}  # by the rate's point on the grid
    learnings: dict[int, Learning] = {}
    while points and len(results) < most_trials:
        trials = [Trial(case, ((RATE, rate_at(point)),), SEEDS[0], epochs) for point in points]
        results |= zip(points, (yield trials), strict=True)
        learnings = _select_learnings(results, target, epochs)
        if learnings:
            best = _find_best_point(learnings, target, start)
            candidates = [best + stride, best - stride]
        elif len(results) > 1 and all(result.is_refused for result in results.values()):
            break
        else:  # every rate may be too high, as for a pretrained model
            candidates = [min(results) - COARSE]
        points = [point for point in candidates if point not in results and abs(point - start) <= FURTHEST][:1]
    if not learnings:
        raise UserError(f"no target was set, and none can be taken, since {_explain_failure(results, target)}")
    return learnings[_find_best_point(learnings, target, start)]


def _select_learnings(results: dict[int, Result], target: Target, epochs: float) -> dict[int, Learning]:
    """Return the trials that have improved the metric, by their points on the grid."""
    learnings = {}
    for point, result in sorted(results.items()):
        if result.initial is None or result.halfway is None:
            continue
        has_improved = result.halfway > result.initial if target.rises else result.halfway < result.initial
        if has_improved and not math.isclose(result.halfway, result.initial):  # the fit may round a constant curve
            learnings[point] = Learning(rate_at(point), epochs, result.initial, result.halfway)
    return learnings


def _find_best_point(learnings: dict[int, Learning], target: Target, start: int) -> int:
    """Return the point that has got furthest. Of equal ones, take the nearest to `start`."""
    sign = -1 if target.rises else 1
    return min(learnings, key=lambda point: (sign * learnings[point].halfway, abs(point - start)))


def _explain_failure(results: dict[int, Result], target: Target) -> str:
    lowest = min(results)
    if all(result.error for result in results.values()):
        return f"every trial of sequential training failed: {results[lowest].error}"
    rates = f"no learning rate from {rate_at(lowest):g} to {rate_at(max(results)):g}"
    verb = "raises" if target.rises else "lowers"
    return f"{rates} {verb} {target.metric} on one worker: check the model and its loss, target.mode and the budget"
