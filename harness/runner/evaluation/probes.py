"""Evaluates the probes of a run, which locate its target and are not rows of its history.

A probe is an extra evaluation that finds the crossing, where the curve reaches the target (`harness/crossing.py`).
Workers take a snapshot whenever their samples have grown by `target.resolution`, until the crossing is decided.
These probes depend on neither the budget nor `budget.observations`, so the crossing does not either. A simulation
evaluates its probes at once, so that the time to the target does not depend on the host's speed.
"""

import math
from collections.abc import Callable, Sequence

from harness.core.contract.observation import Observation
from harness.records.metrics import Row
from harness.runner.evaluation.evaluated_points import EvaluatedPoints, Metrics
from harness.runner.evaluation.snapshots import Point, stamp_point
from harness.runner.evaluation.stalling import describe_stall
from harness.target import Target
from harness.tuning.curves import is_over, read_curve
from harness.tuning.trials import Trial


class Probes:
    """Receives the probes of one run, evaluates them, and builds their rows.

    `keep` collects a probe's snapshots until it is complete, and `evaluate` then turns it into a row. After an
    execution, `conclude` gives the rows their final times. A probe's number is its index in `grid`.

    Args:
        grid: the sample counts at which workers take probes.
        evaluate: returns the metrics of a model.
        initial: returns the metrics of the initial model.
        row_of: builds a row from a snapshot and its metrics.
        look_ahead: is told which probes may be evaluated next, in their order.
        may_give_up: whether probes end if the run has stalled. A run until the target then ends too.
        evaluated: the results that the history shares with the probes.
        trial: the trial of a search that the run is, whose probes also end when it is over.

    Attributes:
        rows: the evaluated probes, with the same keys as the rows of a history.
        wanted_from: the sample count from which probes are still needed; infinite once they have decided.
        decides_from: the sample count from which a probe may confirm the crossing; infinite until one is found.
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
        evaluated: EvaluatedPoints | None = None,
        trial: Trial | None = None,
    ) -> None:
        self._trial = trial
        self._may_give_up = may_give_up
        self._points = evaluated or EvaluatedPoints()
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
        self.rows = list(rows)
        self._earlier = len(rows)  # the number of rows from earlier executions
        self.wanted_from = math.inf if rows and self._have_decided() else 0.0
        self.decides_from = self._find_deciding_samples()
        self._open: dict[int, Point] = {}  # the probes that some worker has not reached yet, by number
        self._waiting: dict[int, Point] = {}  # the complete probes that have not been evaluated
        self._evaluated: dict[int, Metrics] = {}  # the results of this execution's probes

    @property
    def are_waiting(self) -> bool:
        """Whether some probe is complete and not evaluated."""
        return bool(self._waiting)

    def keep(self, snapshot: Observation) -> None:
        """Store a snapshot if it serves for a probe that is still needed."""
        number = _get_probe_number(snapshot)
        if number is None or self._grid[number] < self.wanted_from:
            return
        point = self._open[number] = [*self._open.get(number, ()), snapshot]
        if snapshot.member is None or len(point) == self._num_workers:  # the run's common model, or every worker's
            self._waiting[number] = self._open.pop(number)

    def evaluate(self) -> None:
        """Evaluate the complete probes that are still needed, and free all complete probes."""
        for number in sorted(self._waiting):
            point = self._waiting[number]
            if self._grid[number] >= self.wanted_from:
                self._initial()  # do this first: cancelling it inside `_have_decided` would leave a probe half done
                coming = [self._waiting[later] for later in sorted(self._waiting)]
                self._look_ahead(self._points.drop_known(coming))  # several models may be evaluated in one pass
                metrics, consensus_distance = self._points.evaluate(point, self._evaluate)
                values = self._evaluated[number] = {**metrics, **consensus_distance}
                self.rows.append(self._row_of(stamp_point(point), values))
                self.wanted_from = math.inf if self._have_decided() else self._grid[number] + 1
                self.decides_from = self._find_deciding_samples()
            del self._waiting[number]
        for number in list(self._open):  # iterate over a copy, since workers may add snapshots meanwhile
            if self._grid[number] < self.wanted_from:  # the probe is incomplete, and no longer needed
                self._open.pop(number, None)

    def conclude(self, snapshots: Sequence[Observation]) -> None:
        """Update this execution's probe rows with the snapshots' final times, and drop rows without a snapshot."""
        points: dict[int | None, Point] = {}
        for snapshot in snapshots:
            points.setdefault(_get_probe_number(snapshot), []).append(snapshot)
        rows = self.rows[: self._earlier]
        for number, values in self._evaluated.items():
            if number in points:
                rows.append(self._row_of(stamp_point(points[number]), values))
        self.restart(rows)

    def describe_stall(self) -> str:
        """Return why the run is given up; "" if it is not."""
        return describe_stall(self._target, self._initial(), self.rows) if self._may_give_up and self.rows else ""

    def _find_deciding_samples(self) -> float:
        """Return `decides_from`. It is rounded down to the grid, since a step may end beyond its probe's point."""
        if not (self._may_give_up and self.rows):  # only a run until the target ends when its crossing is decided
            return math.inf
        samples = self._target.find_deciding_samples(self._initial(), self.rows)
        if samples == math.inf:
            return math.inf
        return max((point for point in self._grid if point <= samples), default=0)

    def _have_decided(self) -> bool:
        """Return whether the probes so far have decided the crossing, or show that the run has no hope."""
        if self._trial is not None:
            curve = read_curve([self._initial(), *self.rows], self._target.metric)
            if curve and is_over(self._trial, self._target, curve, self.rows[-1]["progress/update"]):
                return True
        return self._target.is_confirmed(self._initial(), self.rows) or bool(self.describe_stall())


def _get_probe_number(snapshot: Observation) -> int | None:
    """Return the number of the probe for which a snapshot serves; None if it serves only the history."""
    return snapshot.milestone if snapshot.is_probe else snapshot.shared_probe
