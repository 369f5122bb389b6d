"""The target of a run, and when the run reached it.

    metric   o                         o: the probes, evaluations at sample counts that do not depend on the budget
              o   o                       or on budget.observations
    target  - - - - - o x - - - - -    x: the crossing, on the straight line between the last probe that misses the
                          o               target and the first that meets it

For a run without probes, or a target other than the run's own, the crossing comes from the history's rows.
"""

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import median_low
from typing import Any, Literal, TypeVar

from harness.errors import require
from harness.rules import Component

LOSS = "train/loss"
EXCHANGE = "time/exchange_s"  # a row has this key if its model is an average that the workers would still have to form
# A crossing is rough if the evaluations around it are further apart than this fraction of the samples so far.
ROUGH = 0.05
# A run has lost its target if most evaluations from the crossing on, or the last one, miss it by more than these
# fractions of the initial gap. Smaller misses are the usual noise of SGD.
LOST_MOSTLY = 0.025
LOST_AT_END = 0.1
# Probes confirm a crossing until the samples have grown by this factor. There are at least this many of them.
HOLDING_GROWTH = 1.2
HOLDING_PROBES = 4
BLOWN_UP = 0.25  # a run has blown up if its last training loss exceeds the initial one by this fraction of it
BLEW_UP = "run/blew_up"
KEYS: tuple[str, ...] = ("target/value", "target/metric", "target/mode", "target/reached", "target/time_s")
KEYS += ("target/samples_per_s", "target/exchange_s", "target/lost")
KEYS += ("target/advice", "target/uncertainty_frac", "stat/epochs_to_target", "stat/steps_to_target")

_RISING = re.compile(
    r"(?!.*(loss|error)).*(^|[/_])(acc|accuracy|auc|auroc|bleu|f1|m?iou|precision|recall|r2|reward)(_|$)"
)
_AXES = ("time/run_s", "progress/sample", "progress/epoch", "progress/update")

_Row = Mapping[str, Any]
_AnyRow = TypeVar("_AnyRow", bound=_Row)


@dataclass(frozen=True)
class Target(Component):
    """The value of a metric at which the problem counts as solved.

    Args:
        loss: the value to reach if `metric` is a loss and `value` is None; None for no target.
        metric: a key of the problem's `evaluate`.
        value: the value to reach, for any metric.
        mode: whether the metric should fall (`min`) or rise (`max`); `auto` decides by its name.
        resolution: the spacing of probes, as a fraction of the samples so far; None for no probes.
    """

    loss: float | None
    metric: str = LOSS
    value: float | None = None
    mode: Literal["auto", "min", "max"] = "auto"
    resolution: float | None = 0.02

    def __post_init__(self) -> None:
        super().__post_init__()
        rule = f"must be set for target.metric={self.metric}, such as target.value=0.9"
        require(self.value is not None or self.metric.endswith("loss"), "target.value", rule, self.value)
        is_valid = self.resolution is None or 0.001 <= self.resolution <= 1
        require(is_valid, "target.resolution", "must lie between 0.001 and 1, or be null", self.resolution)

    @classmethod
    def of(cls, summary: _Row) -> "Target":
        """Return the target of a recorded run. Runs of earlier versions name no metric."""
        return cls(
            None, summary.get("target/metric", LOSS), summary.get("target/value"), summary.get("target/mode", "min")
        )

    @property
    def level(self) -> float | None:
        """The value to reach, or None if there is no target."""
        return self.loss if self.value is None else self.value

    @property
    def setting(self) -> str:
        """The name of the setting that holds `level`, for messages."""
        return "target.loss" if self.value is None else "target.value"

    @property
    def rises(self) -> bool:
        """Whether larger values of the metric are better."""
        return self.mode == "max" or (self.mode == "auto" and _RISING.match(self.metric) is not None)

    def __str__(self) -> str:
        return "none" if self.level is None else f"{self.metric} {'>=' if self.rises else '<='} {self.level:.4g}"

    def gap(self, row: _Row) -> float:
        """Return by how much a row misses the target: at most 0 if it meets it, infinite if it lacks the metric."""
        if self.level is None or self.metric not in row:
            return math.inf
        return self.level - row[self.metric] if self.rises else row[self.metric] - self.level

    def summary(self, rows: Sequence[_Row], probes: Sequence[_Row] = ()) -> dict[str, Any]:
        """Return when the target was first reached (docs/reference/metrics.md); nothing if there is no target.

        Time, samples and steps are interpolated by the same fraction, but not inside the first update that changes the
        model, before whose end nobody has a better one. A target met by the initial model has time 0 and no rate.

        Args:
            rows: the history. It is used only if no probe meets the target.
            probes: the probes that the run made for this target. Pass probes for another target as part of `rows`.
        """
        if self.level is None:
            return {}
        found = {
            "target/value": self.level,
            "target/metric": self.metric,
            "target/mode": "max" if self.rises else "min",
        }
        touches = self._count_unheld(rows[0], probes) if rows else 0
        pair = self._around([*rows[:1], *probes], touches) or self._around(in_order(rows, probes))
        if pair is None:
            return found | {"target/reached": False}
        before, after = pair
        is_exact = after.get("progress/update", math.inf) - before.get("progress/update", 0) <= 1
        # The first probe of minibatches follows one step, whatever updates a server has counted since.
        is_exact |= bool(probes) and after is probes[0] and after["progress/update"] < after["progress/sample"]
        is_first_change = before is after or (is_exact and self.gap(before) == self.gap(rows[0]))
        fraction = 1.0 if is_first_change else self.gap(before) / (self.gap(before) - self.gap(after))
        at = {axis: before.get(axis, 0) + fraction * (after.get(axis, 0) - before.get(axis, 0)) for axis in _AXES}
        # If the replicas are equal after the crossing, the interpolated time has a fraction of their exchange already.
        if exchange_s := after.get(EXCHANGE, (1 - fraction) * before.get(EXCHANGE, 0.0)):
            found["target/exchange_s"] = exchange_s
            at["time/run_s"] += exchange_s
        found |= {"target/reached": True, "target/time_s": at["time/run_s"]}
        found |= {"stat/epochs_to_target": at["progress/epoch"], "stat/steps_to_target": at["progress/update"]}
        if at["time/run_s"] > 0 and at["progress/sample"] > 0:
            found["target/samples_per_s"] = at["progress/sample"] / at["time/run_s"]
            width = 0 if is_exact else after["progress/sample"] - before["progress/sample"]
            found["target/uncertainty_frac"] = width / at["progress/sample"]
            later = {row["progress/sample"]: row for row in in_order(rows, probes)}
            since = [row for samples, row in later.items() if samples >= after["progress/sample"]]
            if after in probes[:touches] or self.is_lost(rows[0], since):
                found["target/lost"] = True
        return found

    def is_lost(self, initial: _Row, later: Sequence[_Row]) -> bool:
        """Return whether a run only touched the target, given its evaluations from the crossing on."""
        whole = self.gap(initial)
        gaps = [math.inf if math.isnan(self.gap(row)) else self.gap(row) for row in later if self.metric in row]
        return whole > 0 and bool(gaps) and (median_low(gaps) > LOST_MOSTLY * whole or gaps[-1] > LOST_AT_END * whole)

    def is_confirmed(self, initial: _Row, probes: Sequence[_Row]) -> bool:
        """Return whether a probe meets the target, and enough later ones show that the run holds it."""
        rest = probes[self._count_unheld(initial, probes) :]
        return any(self.gap(row) <= 0 and self._take_confirming(rest[number:]) for number, row in enumerate(rest))

    def _take_confirming(self, probes: Sequence[_Row]) -> Sequence[_Row]:
        """Return the first probe with those that judge it, of which the last meets the target; else nothing."""
        for number, row in enumerate(probes[HOLDING_PROBES:], HOLDING_PROBES):
            if row["progress/sample"] >= HOLDING_GROWTH * probes[0]["progress/sample"] and self.gap(row) <= 0:
                return probes[: number + 1]
        return []

    def _count_unheld(self, initial: _Row, probes: Sequence[_Row]) -> int:
        """Return the number of first probes, up to the last one that meets the target and that later ones refute."""
        count = 0
        for number in (number for number, row in enumerate(probes) if self.gap(row) <= 0):
            confirming = self._take_confirming(probes[number:])
            if not self.is_lost(initial, sorted(confirming, key=self.gap)):  # the worst one counts as the end
                break
            count = number + 1
        return count

    def _around(self, rows: Sequence[_Row], skipped: int = 0) -> tuple[_Row, _Row] | None:
        """Return the first row that meets the target and the row before it, or None.

        Args:
            skipped: the number of rows after the initial one that do not count as meeting it.
        """
        before = None
        for number, row in enumerate(rows):
            if self.gap(row) <= 0 and not 0 < number <= skipped:
                return before or row, row
            if self.metric in row:
                before = None if self.gap(row) <= 0 else row
        return None


def in_order(rows: Sequence[_AnyRow], probes: Sequence[_AnyRow]) -> list[_AnyRow]:
    """Return the rows of a history and its probes together, in the order of their samples."""
    return sorted([*rows, *probes], key=lambda row: row["progress/sample"]) if probes else [*rows]


def has_blown_up(summary: _Row, rows: Sequence[_Row]) -> bool:
    """Return whether a run ended with a training loss far above the initial one, and without holding a target.

    >>> [has_blown_up({}, [{LOSS: 0.69}, {LOSS: last}]) for last in (0.3, 0.7, 22.5)]
    [False, False, True]
    """
    losses = [row[LOSS] for row in rows if LOSS in row]
    is_held = summary.get("target/time_s") and not summary.get("target/lost")
    return bool(losses) and not is_held and losses[-1] - losses[0] > BLOWN_UP * abs(losses[0])


def is_rough(summary: _Row) -> bool:
    """Return whether the time to the target lies between evaluations that are far apart."""
    return summary.get("target/uncertainty_frac", 0.0) > ROUGH
