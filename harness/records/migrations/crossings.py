"""Judges the runs of earlier releases by today's rule for the target, from their recorded curves.

A *crossing* is the point where a run reaches its target. It is *decided* once later evaluations cannot move it.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from harness.crossing import DECIDING_GROWTH
from harness.records.metrics import AT_TARGET, Row, Summary
from harness.target import DECIDED, EARLIER_RULE, KEYS, NOISE, Target, drop_crossing, in_order

type ReadCurve = Callable[[], tuple[list[Row], list[Row]]]  # returns a run's rows and its probes

_TIME = "target/time_s"
_EPOCHS = "stat/epochs_to_target"


def judge_crossing(summary: Summary, read_curve: ReadCurve) -> Summary:
    """Return a stored summary with the crossing that `harness/crossing.py` finds on the run's curve.

    If that rule decides none, the target counts as lost if the run has diverged, or if its old crossing was luck.
    Otherwise the old crossing stays, and is marked with `EARLIER_RULE`.
    """
    has_lost = "target/lost" in summary  # the run has met its target, but did not hold it
    if DECIDED in summary or not (summary.get(_TIME) or has_lost):  # it is judged already, or there is nothing to judge
        return summary
    without_speedups = {key: value for key, value in summary.items() if key not in AT_TARGET}
    lost_summary = drop_crossing(without_speedups) if summary.get(_TIME) else summary
    if summary.get("run/status") == "diverged":
        return lost_summary
    target = Target.of(summary)
    rows, probes = read_curve()
    judged = target.summary(rows, probes)  # the entries on the target, by today's rule
    if judged.get(DECIDED):
        updated = without_speedups if has_lost else _move_speedups(summary, judged)  # a lost target has none to scale
        return {key: value for key, value in updated.items() if key not in KEYS} | judged  # KEYS: those on the target
    if has_lost or (not judged["target/reached"] and _has_missed(target, in_order(rows, probes), summary)):
        return lost_summary
    uncertainty = {key: judged[key] for key in ("target/uncertainty_frac", NOISE) if key in judged}
    return {**summary, **uncertainty, EARLIER_RULE: True}


def _has_missed(target: Target, evaluations: Sequence[Row], summary: Mapping[str, Any]) -> bool:
    """Return whether a run that has no crossing today trained long enough to show that its recorded one was luck."""
    curve = [row for row in evaluations if target.metric in row]
    if not curve:
        return False
    trained_past_crossing = curve[-1]["progress/epoch"] >= DECIDING_GROWTH * summary[_EPOCHS]
    still_misses = trained_past_crossing and target.gap(curve[-1]) > 0
    return still_misses or target.has_collapsed(curve)


def _move_speedups(summary: Mapping[str, Any], judged: Summary) -> Summary:
    """Return a summary whose speedups are scaled to the crossing in `judged`. The baseline keeps its recorded crossing.

    A comparison computes them anew if the baseline's folder is still there.
    """
    moved = dict(summary)
    if "speedup/time_to_target" not in summary or not judged[_TIME] or math.isclose(judged[_TIME], summary[_TIME]):
        return moved
    speedup_factor = summary[_TIME] / judged[_TIME]
    efficiency_factor = summary[_EPOCHS] / judged[_EPOCHS]
    moved["speedup/time_to_target"] *= speedup_factor
    moved["stat/efficiency_ratio"] *= efficiency_factor
    for key in ("speedup/throughput", "speedup/parallel_efficiency"):
        if key in moved:
            moved[key] *= speedup_factor / efficiency_factor
    return moved
