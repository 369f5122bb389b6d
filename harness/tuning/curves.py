"""Reads the curve of a trial, and says when a trial is over.

A way from one value to another is measured on the scale of asinh, which is linear below a unit and logarithmic above.
On a log scale, most of a classifier's way would lie among the tiny losses of a model that only memorises. On a linear
one, a regression with unscaled targets would be nearly done once it predicts their mean. The unit is 1, or the value
after the first few steps if that is smaller, as for a regression with tiny targets.
"""

import math
from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Any

from harness.crossing import find_crossing
from harness.target import Target
from harness.tuning.trials import Curve, Trial

FLAT = 0.03  # a curve is flat if doubling its samples has added less than this fraction to its way
FLAT_STEPS = 256  # a shorter curve never counts as flat, since it may rest on an early plateau


def read_curve(rows: Sequence[Mapping[str, Any]], metric: str) -> Curve:
    """Return the curve of some rows, with one evaluation for each epoch count."""
    return tuple({row.get("progress/epoch", 0.0): row[metric] for row in rows if metric in row}.items())


def go_part_way(start: float, end: float, fraction: float, unit: float = 1.0) -> float:
    """Return the value that lies a fraction of the way from one value to another.

    >>> [round(go_part_way(start, end, 0.9), 2) for start, end in ((2.3, 0.001), (1e6, 25.0), (0.1, 0.9))]
    [0.16, 72.16, 0.81]
    """
    return unit * math.sinh(math.asinh(start / unit) + fraction * measure_way(start, end, unit))


def measure_way(start: float, end: float, unit: float = 1.0) -> float:
    """Return the way from one value to another, which is negative if the value falls."""
    return math.asinh(end / unit) - math.asinh(start / unit)


def find_unit(curve: Curve) -> float:
    """Return the unit of a curve's scale, from its first evaluation after the initial one."""
    _, value = curve[1]
    return min(1.0, abs(value)) or 1.0


def find_best_value(curve: Curve, rises: bool) -> float:
    """Return the best value that two evaluations in a row have after the initial one, so that no lucky one counts.

    >>> find_best_value(((0, 2.0), (1, 0.5), (2, 1.0), (3, 0.9), (4, 1.5)), rises=False)
    1.0
    """
    better, worse = (max, min) if rises else (min, max)
    values = [value for _, value in curve[1:]]
    return better(map(worse, pairwise(values)), default=curve[-1][1])


def find_epochs_to(curve: Curve, value: float, rises: bool) -> float:
    """Return the epochs at which a curve reaches a value, by the rule of a run's target; infinity if it does not."""
    sign = -1 if rises else 1
    crossing = find_crossing([epochs for epochs, _ in curve], [sign * (metric - value) for _, metric in curve])
    return math.inf if crossing is None else crossing.samples


def is_over(trial: Trial, target: Target, curve: Curve, steps: int) -> bool:
    """Return whether a trial ends after these evaluations and steps, since it has diverged, is behind, or is flat."""
    epochs, value = curve[-1]
    if not math.isfinite(value):
        return True
    if trial.hurdle is not None:
        hurdle_epochs, hurdle_value = trial.hurdle
        sign = -1 if target.rises else 1
        return epochs >= hurdle_epochs and all(sign * (metric - hurdle_value) > 0 for _, metric in curve)
    first_half = tuple(point for point in curve if point[0] <= epochs / 2)
    if trial.kind != "curve" or steps < FLAT_STEPS or len(first_half) < 3:
        return False
    best = find_best_value(curve, target.rises)
    gain = measure_way(find_best_value(first_half, target.rises), best, find_unit(curve))
    return abs(gain) < FLAT * abs(measure_way(curve[0][1], best, find_unit(curve)))
