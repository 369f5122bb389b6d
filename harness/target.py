"""The target of a run, and when the run reached it.

The *crossing* is the point at which the metric reaches the target. `crossing.py` finds it on the curve of the run's
*probes*, which are evaluations at sample counts that depend on neither the budget nor `budget.observations`. For a run
without probes, or for a target other than the run's own, the curve is made of the *rows* of the run's history.
No crossing counts if the run collapses later: it blows up, or ends half of the way back to its initial model.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import median_low
from typing import Any, Literal

from harness.crossing import DECIDING_GROWTH, Crossing, find_crossing
from harness.errors import require
from harness.rules import Component

LOSS = "train/loss"
EXCHANGE = "time/exchange_s"  # a row has this key if its model is an average that the workers would still have to form
ROUGH = 0.2  # a crossing is rough if the evaluations around it are further apart than this fraction of its samples
NOISY = 0.35  # a target lies in the noise if noise may have moved its crossing by this fraction of the samples
COLLAPSED = 0.5  # a run has collapsed if most of its last evaluations miss the target by this part of the initial gap
BLOWN_UP = 0.25  # a run has blown up if its last training loss exceeds the initial one by this fraction of it
BLEW_UP = "run/blew_up"  # this and the following are keys of a run's summary; see docs/reference/metrics.md
GIVEN_UP = "run/given_up"
STOPPED = "run/stopped"
DECIDED = "target/decided"
NOISE = "target/noise_frac"
BASELINE_NOISE = "speedup/baseline_noise_frac"
EARLIER_RULE = "target/earlier_rule"  # true if the time to the target comes from the rule of an earlier release
CROSSING_KEYS: tuple[str, ...] = ("target/time_s", "target/samples_per_s", "target/exchange_s", "target/sent_bytes")
CROSSING_KEYS += (DECIDED, NOISE, EARLIER_RULE)
CROSSING_KEYS += ("target/uncertainty_frac", "stat/epochs_to_target", "stat/steps_to_target")
KEYS: tuple[str, ...] = ("target/value", "target/metric", "target/mode", "target/reached", "target/lost")
KEYS += ("target/advice", *CROSSING_KEYS)

Mode = Literal["min", "max"]  # whether a metric should fall or rise
# The metrics that the built-in problems report, each after `train/` or `eval/`.
_MODES: dict[str, Mode] = {"loss": "min", "accuracy": "max", "rmse": "min", "bits_per_character": "min"}
_AXES = ("time/run_s", "progress/sample", "progress/epoch", "progress/update", "progress/sent_bytes")

_Row = Mapping[str, Any]


def get_built_in_mode(metric: str) -> Mode | None:
    """Return the direction of a metric that Twinclock defines itself; None for any other.

    >>> [get_built_in_mode(name) for name in ("train/loss", "eval/accuracy", "eval/dice")]
    ['min', 'max', None]
    """
    return _MODES.get(metric.rpartition("/")[2])


@dataclass(frozen=True)
class Target(Component):
    """The value of a metric at which the problem counts as solved.

    Args:
        loss: the value to reach if `metric` is a loss and `value` is None; None for no target.
        metric: a key of the problem's `evaluate`. Without a value to reach, runs are still compared by this metric.
        value: the value to reach, for any metric.
        mode: whether the metric should fall (`min`) or rise (`max`); `auto` if the metric is a built-in one.
        resolution: the spacing of probes, as a fraction of the samples so far; None for no probes.
    """

    loss: float | None
    metric: str = LOSS
    value: float | None = None
    mode: Literal["auto", "min", "max"] = "auto"
    resolution: float | None = 0.1

    def __post_init__(self) -> None:
        super().__post_init__()
        is_valid = self.resolution is None or 0.001 <= self.resolution <= 1
        require(is_valid, "target.resolution", "must lie between 0.001 and 1, or be null", self.resolution)

    @classmethod
    def of(cls, summary: _Row) -> Target:
        """Return the target of a recorded run. It is on the training loss unless the summary names a metric."""
        metric = summary.get("target/metric", LOSS)
        return cls(None, metric, summary.get("target/value"), summary.get("target/mode", "min"))

    @property
    def level(self) -> float | None:
        """The value to reach, or None if there is no target."""
        return self.loss if self.setting == "target.loss" else self.value

    @property
    def is_on_training_loss(self) -> bool:
        """Whether the metric and its direction are the default ones, so that the training loss should fall."""
        return self.metric == LOSS and not self.rises

    @property
    def setting(self) -> str:
        """The name of the setting that holds `level`, for messages."""
        return "target.loss" if self.value is None and self.metric.endswith("loss") else "target.value"

    @property
    def rises(self) -> bool:
        """Whether larger values of the metric are better."""
        return self.known_mode == "max"

    @property
    def known_mode(self) -> Mode | None:
        """The direction that `mode` or a built-in metric gives; None if nobody has stated one."""
        return get_built_in_mode(self.metric) if self.mode == "auto" else self.mode

    def __str__(self) -> str:
        relation = ">=" if self.rises else "<="
        return "none" if self.level is None else f"{self.metric} {relation} {self.level:.4g}"

    def gap(self, row: _Row) -> float:
        """Return by how much a row misses the target: at most 0 if it meets it, infinite if it lacks the metric."""
        if self.level is None or self.metric not in row:
            return math.inf
        return self.level - row[self.metric] if self.rises else row[self.metric] - self.level

    def summary(self, rows: Sequence[_Row], probes: Sequence[_Row] = ()) -> dict[str, Any]:
        """Return when the target was reached (docs/reference/metrics.md).

        Without a level, return only the metric and its direction, or nothing if these are the default ones.

        Args:
            rows: the history. For the crossing, only its first row and the rows after the last probe count.
            probes: the probes that the run made for this target. Pass probes for another target as part of `rows`.
        """
        goal: dict[str, Any] = {"target/metric": self.metric, "target/mode": "max" if self.rises else "min"}
        if self.level is None:
            return {} if self.is_on_training_loss else goal
        goal = {"target/value": self.level} | goal
        curve = self._join(rows, probes)
        crossing = self._find_crossing(curve)
        # A target that the initial model meets (position 0) stays reached even if the run collapses.
        if crossing is None or (crossing.position > 0 and self.has_collapsed(in_order(rows, probes))):
            has_touched = any(self.gap(row) <= 0 for row in curve)
            return goal | {"target/reached": False} | ({"target/lost": True} if has_touched else {})
        return goal | {"target/reached": True} | self._interpolate(curve, crossing, bool(probes))

    def is_confirmed(self, initial: _Row, probes: Sequence[_Row]) -> bool:
        """Return whether the probes so far have decided the crossing, so that later ones cannot move it."""
        crossing = self._find_crossing(self._join([initial], probes))
        return crossing is not None and crossing.is_decided

    def find_deciding_samples(self, initial: _Row, probes: Sequence[_Row]) -> float:
        """Return the samples at which the crossing of the probes so far is decided; infinity if they have none."""
        crossing = self._find_crossing(self._join([initial], probes))
        return math.inf if crossing is None else DECIDING_GROWTH * crossing.samples

    def _interpolate(self, curve: Sequence[_Row], crossing: Crossing, has_probes: bool) -> dict[str, Any]:
        """Return the time, epochs, steps and bytes at a crossing. A target met by the initial model has no rate."""
        after_index = math.ceil(crossing.position)
        after = curve[after_index]
        before = curve[max(0, after_index - 1)]
        is_one_update = after.get("progress/update", math.inf) - before.get("progress/update", 0) <= 1
        # With minibatches (fewer updates than samples), the first probe comes after one step. So it is treated as one
        # update, even if a server has counted more.
        is_one_update |= has_probes and after_index == 1 and after["progress/update"] < after["progress/sample"]
        fraction = crossing.position - (after_index - 1)
        if is_one_update and self.gap(before) == self.gap(curve[0]):
            # The first update that changes the model has met the target. No model exists part of the way through it.
            fraction = 1.0
        at = {axis: before.get(axis, 0) + fraction * (after.get(axis, 0) - before.get(axis, 0)) for axis in _AXES}
        entries = {"stat/epochs_to_target": at["progress/epoch"], "stat/steps_to_target": at["progress/update"]}
        entries[DECIDED] = crossing.is_decided
        if "progress/sent_bytes" in after:
            entries["target/sent_bytes"] = at["progress/sent_bytes"]
        # A row's model may be an average that the workers have yet to form, so add the time for that. If `after` needs
        # none, they have averaged since `before`, and the interpolated time already includes `fraction` of it.
        if exchange_s := after.get(EXCHANGE, (1 - fraction) * before.get(EXCHANGE, 0.0)):
            entries["target/exchange_s"] = exchange_s
        time_s = entries["target/time_s"] = at["time/run_s"] + exchange_s
        if time_s > 0 and at["progress/sample"] > 0:
            spacing = 0 if is_one_update else after["progress/sample"] - before["progress/sample"]
            entries[NOISE] = crossing.noise_samples / at["progress/sample"]
            entries["target/uncertainty_frac"] = spacing / at["progress/sample"] + entries[NOISE]
            entries["target/samples_per_s"] = at["progress/sample"] / time_s
        return entries

    def _join(self, rows: Sequence[_Row], probes: Sequence[_Row]) -> list[_Row]:
        """Return the initial model, the probes, and the rows after them, with one evaluation per sample count."""
        later = [row for row in rows[1:] if not probes or row["progress/sample"] > probes[-1]["progress/sample"]]
        curve: list[_Row] = []
        for row in (*rows[:1], *probes, *later):
            if self.metric in row and not (curve and self._is_repetition(row, curve[-1])):
                curve.append(row)
        return curve

    def _is_repetition(self, row: _Row, before: _Row) -> bool:
        return all(row.get(key) == before.get(key) for key in (self.metric, "progress/sample", "time/run_s"))

    def _find_crossing(self, curve: Sequence[_Row]) -> Crossing | None:
        return find_crossing([row.get("progress/sample", 0) for row in curve], [self.gap(row) for row in curve])

    def has_collapsed(self, evaluations: Sequence[_Row]) -> bool:
        """Return whether a run has blown up, or its last evaluations are far from the target."""
        curve = [row for row in evaluations if self.metric in row]
        # The last evaluations are those after which the samples have grown by at most the factor `DECIDING_GROWTH`.
        last = [row for row in curve if DECIDING_GROWTH * row["progress/sample"] >= curve[-1]["progress/sample"]]
        is_far = median_low(map(self.gap, last)) > COLLAPSED * self.gap(curve[0])
        return is_far or (self.metric == LOSS and has_blown_up(summary={}, rows=curve))


def in_order[AnyRow: _Row](rows: Sequence[AnyRow], probes: Sequence[AnyRow]) -> list[AnyRow]:
    """Return the rows of a history and its probes together, in the order of their samples."""
    return sorted([*rows, *probes], key=lambda row: row["progress/sample"]) if probes else list(rows)


def has_blown_up(summary: _Row, rows: Sequence[_Row]) -> bool:
    """Return whether a run ended with a training loss far above the initial one, and without reaching a target.

    >>> [has_blown_up({}, [{LOSS: 0.69}, {LOSS: last}]) for last in (0.3, 0.7, 22.5)]
    [False, False, True]
    """
    losses = [row[LOSS] for row in rows if LOSS in row]
    is_reached = bool(summary.get("target/time_s"))
    return bool(losses) and not is_reached and losses[-1] - losses[0] > BLOWN_UP * abs(losses[0])


def drop_crossing(summary: _Row) -> dict[str, Any]:
    """Return a run's summary without its crossing, and marked as a run that has met its target but lost it again."""
    uncrossed = {key: value for key, value in summary.items() if key not in CROSSING_KEYS}
    return uncrossed | {"target/reached": False, "target/lost": True}


def has_ended_too_soon(summary: _Row) -> bool:
    """Return whether a run's crossing is noisy and still undecided, or was found by the rule of an earlier release."""
    is_undecided = summary.get(DECIDED) is False and summary.get(NOISE)
    return bool(summary.get(EARLIER_RULE) or is_undecided)


def is_rough(summary: _Row) -> bool:
    """Return whether the time to the target lies between evaluations that are far apart."""
    return summary.get("target/uncertainty_frac", 0.0) - summary.get(NOISE, 0.0) > ROUGH
