"""Finds the step at which a run reaches its target, using extra evaluations that are not rows of its history.

Workers take a snapshot whenever their samples have grown by `target.resolution`. These probes depend on neither the
budget nor `budget.observations`, so the crossing does not either. Most probes are skipped while the metric is far from
the target, and all once they have confirmed that the run holds it (`harness/target.py`).

A simulation evaluates its probes at once, so that the time to the target does not depend on the host's speed.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from harness.core.contract.place import Observation
from harness.records.metrics import Row
from harness.runner.evaluation.snapshots import Point, join_snapshots, stamp_point
from harness.runner.evaluation.stalling import describe_stall
from harness.target import Target

# After n samples, a convex curve that has the fraction f of its gap to the target left needs at least f * n more.
# Probes in the first eighth of those samples are skipped, which leaves room for noise and for curves that begin flat.
# The gap is that of the best probe so far, so that a spike has no effect.
SKIPPED = 0.125

Metrics = Mapping[str, float]


class Probes:
    """Receives the probes of one run, evaluates them, and builds their rows.

    Args:
        grid: the sample counts at which workers take probes.
        evaluate: returns the metrics of a model.
        initial: returns the metrics of the initial model.
        row_of: builds a row from a snapshot and its metrics.
        look_ahead: is told which probes may be evaluated next, in their order.
        may_give_up: whether probes end if the run has stalled. A run until the target then ends too.
        is_smooth: whether probes are many updates apart, so that the slope of their curve shows how far the target is.

    Attributes:
        rows: the evaluated probes, with the same keys as the rows of a history.
        wanted_from: the sample count from which probes are still needed; infinite once they have decided.
    """

    def __init__(
        self,
        target: Target,
        grid: Sequence[int],
        num_workers: int,
        evaluate: Callable[[Observation], Metrics],
        initial: Callable[[], Metrics],
        row_of: Callable[[Observation, Metrics], Row],
        look_ahead: Callable[[Sequence[Point]], None] = lambda coming: None,
        may_give_up: bool = False,
        is_smooth: bool = False,
    ) -> None:
        self._may_give_up = may_give_up
        self._is_smooth = is_smooth
        self._look_ahead = look_ahead
        self._target = target
        self._grid = grid
        self._num_workers = num_workers
        self._evaluate = evaluate
        self._initial = initial
        self._row_of = row_of
        self.restart([])

    def restart(self, rows: Sequence[Row]) -> None:
        """Start a new execution, keeping these probe rows of earlier executions."""
        self.rows = [*rows]
        self._earlier = len(rows)
        self.wanted_from = math.inf if rows and self._have_decided() else 0.0
        self._open: dict[int, Point] = {}  # the probes that some worker has not reached yet, by index
        self._waiting: dict[int, Point] = {}
        self._evaluated: dict[int, Metrics] = {}

    @property
    def are_waiting(self) -> bool:
        """Whether some probe is complete and not evaluated."""
        return bool(self._waiting)

    def keep(self, snapshot: Observation) -> None:
        """Store a snapshot, unless its probe is no longer needed."""
        number = snapshot.milestone
        if self._grid[number] < self.wanted_from:
            return
        point = self._open[number] = [*self._open.get(number, ()), snapshot]
        if snapshot.member is None or len(point) == self._num_workers:
            self._waiting[number] = self._open.pop(number)

    def evaluate(self) -> None:
        """Evaluate the complete probes that are still needed, and free all complete probes."""
        for number in sorted(self._waiting):
            point = self._waiting[number]
            if self._grid[number] >= self.wanted_from:
                self._initial()  # first, so that cancelling leaves nothing half done
                self._look_ahead([self._waiting[each] for each in sorted(self._waiting) if each >= number])
                model, spread = join_snapshots(point)
                values = self._evaluated[number] = {**self._evaluate(model), **spread}
                self.rows.append(self._row_of(stamp_point(point), values))
                self.wanted_from = self._next_after(self._grid[number])
            del self._waiting[number]
        for number in [each for each in [*self._open] if self._grid[each] < self.wanted_from]:
            self._open.pop(number, None)

    def conclude(self, snapshots: Sequence[Observation]) -> None:
        """Update this execution's probe rows with the snapshots' final times, and drop rows without a snapshot."""
        points: dict[int, Point] = {}
        for each in snapshots:
            points.setdefault(each.milestone, []).append(replace(each, part=None))
        own = [
            self._row_of(stamp_point(points[each]), values)
            for each, values in self._evaluated.items()
            if each in points
        ]
        self.restart([*self.rows[: self._earlier], *own])

    def describe_stall(self) -> str:
        """Return why the run is given up; "" if it is not."""
        return describe_stall(self._target, self._initial(), self.rows) if self._may_give_up and self.rows else ""

    def _have_decided(self) -> bool:
        """Return whether the probes so far show that the run holds its target, or that it has stalled."""
        return self._target.is_confirmed(self._initial(), self.rows) or bool(self.describe_stall())

    def _next_after(self, samples: int) -> float:
        if self._have_decided():
            return math.inf
        gap = max(0.0, min(map(self._target.gap, self.rows)))
        whole = self._target.gap(self._initial())
        earlier = [self._target.gap(row) for row in self.rows if row["progress/sample"] <= samples / 2]
        if self._is_smooth and earlier and min(earlier) > gap:  # only the gain of the later half counts then
            whole = min(whole, min(earlier) - gap)
        return samples + max(1.0, samples * SKIPPED * (gap / whole if gap < whole else 1.0))
