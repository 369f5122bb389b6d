"""Judges the runs of earlier releases by today's rule for the target, from their recorded curves.

A *crossing* is the point where a run reaches its target. It is *decided* once later evaluations cannot move it.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from harness.crossing import DECIDING_GROWTH
from harness.errors import UserError
from harness.records.metrics import COMMON_KEYS, INTERVAL_KEYS, TIMING_KEYS, Row, Summary
from harness.records.record import Record
from harness.target import (
    BASELINE_CLEARER,
    BASELINE_NOISE,
    DECIDED,
    EARLIER_RULE,
    KEYS,
    NOISE,
    Target,
    drop_crossing,
    in_order,
)

# These keys of a summary depend on when its run reached the target.
AT_TARGET = {"speedup/time_to_target", "stat/efficiency_ratio", "speedup/parallel_efficiency", "speedup/baseline_s"}
AT_TARGET |= {"speedup/throughput", "speedup/throughput_over", "speedup/self", "speedup/self_over"}
AT_TARGET |= {"speedup/cause", "speedup/command", "speedup/better_problem", "speedup/advice"}
AT_TARGET |= {*COMMON_KEYS, *INTERVAL_KEYS, *TIMING_KEYS, BASELINE_NOISE, BASELINE_CLEARER}

_TIME = "target/time_s"
_EPOCHS = "stat/epochs_to_target"


def judge_crossing(record: Record, summary: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a stored summary with the crossing that `harness/crossing.py` finds on the run's curve.

    A run that ended too early for that rule, or whose curve is gone, keeps its recorded time with the mark
    `target/earlier_rule`.
    """
    return _judge(summary, lambda: _read_curve(record))


def judge_evaluations(evaluations: Sequence[Row], summary: Mapping[str, Any]) -> Mapping[str, Any]:
    """Do what `judge_crossing` does for a baseline whose regular evaluations and probes are stored in one list."""
    rows = list(evaluations[:1])  # the row of the initial model has no rate yet
    probes = []  # the additional evaluations that have located the target
    for row in evaluations[1:]:
        if "perf/samples_per_s" in row:  # only a regular evaluation records this rate
            rows.append(row)
        else:
            probes.append(row)
    return _judge(summary, lambda: (rows, probes))


def _judge(summary: Mapping[str, Any], read_curve: Callable[[], tuple[list[Row], list[Row]]]) -> Mapping[str, Any]:
    """Return a summary with the crossing that today's rule finds. `read_curve` returns the rows and the probes.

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


def _read_curve(record: Record) -> tuple[list[Row], list[Row]]:
    """Return the history and the probes of a run; nothing if they are damaged, since a table needs neither."""
    try:
        return [row for row in record.rows() if "progress/sample" in row], record.probes()
    except UserError:
        return [], []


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
