"""Decides when a run is given up: if its `budget.patience` has run out, or if it has stalled short of its target.

A run that should train until its target has stalled if it has had an accident (its loss has blown up, or has risen from
its lowest value), and has then stayed far from the target for long without improving. A plateau without an accident,
such as that before a model begins to learn, is no stall.
"""

import math
from collections.abc import Mapping, Sequence
from statistics import median
from typing import Any

from harness.core.program.feedback import Patience
from harness.target import BLOWN_UP, LOSS, Target

# A stall lasts for at least this fraction of the run's samples, and at least so many epochs, updates and probes.
STALLED_FRAC = 0.75
STALLED_EPOCHS = 10
STALLED_UPDATES = 200
STALLED_PROBES = 6
# These are fractions of the way from the initial loss to the target, or to 0 if the target has another metric.
FAR = 0.5  # a stalled run has more than this left
FALLEN_BACK = 0.1  # it is an accident if a run stays this much above its lowest loss
IMPROVING = 0.01  # a noisy run still improves if it gains this much from one half of a stall to the other

_Row = Mapping[str, Any]


def describe_stall(target: Target, initial: _Row, probes: Sequence[_Row]) -> str:
    """Return why a run is given up, judging by its initial metrics and its `probes`; "" if it may reach its target."""
    stall = _select_possible_stall([row for row in probes if LOSS in row])
    if not stall or LOSS not in initial or target.level is None:
        return ""
    initial_loss = initial[LOSS]
    whole_way = target.gap(initial) if target.metric == LOSS else abs(initial_loss)  # how far the loss has to fall
    losses = [row[LOSS] for row in stall]
    earlier = losses[: len(losses) // 2]
    later = losses[len(losses) // 2 :]
    level = median(later)
    is_improving = max(later) < min(earlier) or level < median(earlier) - IMPROVING * whole_way
    is_near_target = min(losses) < initial_loss - (1 - FAR) * whole_way
    if is_improving or is_near_target:
        return ""
    lowest = min(row.get(LOSS, math.inf) for row in probes)
    highest = max(row.get(LOSS, -math.inf) for row in probes)
    if highest - initial_loss > BLOWN_UP * abs(initial_loss):
        accident = f"rose from {initial_loss:.4g} to {highest:.4g}"
    elif min(losses) - lowest > FALLEN_BACK * whole_way:
        accident = f"fell back from {lowest:.4g}"
    else:
        return ""
    epochs = f"from epoch {stall[0]['progress/epoch']:.3g} to {stall[-1]['progress/epoch']:.3g}"
    return f"the run was given up, since {LOSS} {accident} and did not improve {epochs}, where it is {level:.4g}"


def describe_lost_patience(patience: Patience | None, rows: Sequence[_Row]) -> str:
    """Return how the patience of a run has run out in these rows of its history, as a phrase; "" if it has not."""
    if patience is None:
        return ""
    trained_rows = [row for row in rows if row["progress/sample"]]  # all but the row of the initial model
    row_by_samples = {row["progress/sample"]: row for row in trained_rows if patience.metric in row}
    samples = patience.find_last_progress((samples, row[patience.metric]) for samples, row in row_by_samples.items())
    if samples is None:
        return ""
    lost = f"{patience.metric} made no progress in budget.patience={patience.evaluations} evaluations"
    best = row_by_samples.get(samples)
    return f"{lost} after it was {best[patience.metric]:.4g} at epoch {best['progress/epoch']:.4g}" if best else lost


def _select_possible_stall(probes: Sequence[_Row]) -> Sequence[_Row]:
    """Return the fewest last probes that span the length of a stall; none if the run is too short."""
    for first in range(len(probes) - STALLED_PROBES, -1, -1):
        epochs = probes[-1]["progress/epoch"] - probes[first]["progress/epoch"]
        updates = probes[-1]["progress/update"] - probes[first]["progress/update"]
        if epochs >= max(STALLED_EPOCHS, STALLED_FRAC * probes[-1]["progress/epoch"]) and updates >= STALLED_UPDATES:
            return probes[first:]
    return []
