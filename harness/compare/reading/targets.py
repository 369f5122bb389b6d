"""Measures recorded runs against another target than their own, from their histories and probes."""

import math
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from difflib import get_close_matches
from typing import Any, Literal

from harness.compare.reading.naming import distinguished
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.runs import Skipped, with_readable_rows
from harness.compare.reading.settings import read_target
from harness.errors import UserError
from harness.records.metrics import AT_TARGET, COMMON_KEYS, Summary, retarget
from harness.target import Target, drop_crossing

Wanted = Target | str | float  # a target, a text such as "eval/accuracy>=0.9", or a value of each run's own metric
TEST_SUBSET = "target/test_samples_max"  # marks a run whose new target may be measured on a part of the test set

_METRIC_RELATION_LEVEL = re.compile(r"(?:([^<>=]+?)\s*(<=|>=|<|>|=)\s*)?([^<>=]+)")  # "eval/loss<=0.5", or only "0.5"
_MODES: dict[str, Literal["auto", "min", "max"]] = {"<": "min", ">": "max", "=": "auto"}


def with_target(runs: Sequence[ComparedRun], wanted: Wanted, option: str) -> tuple[list[ComparedRun], list[Skipped]]:
    """Return the runs with their results at another target, and the runs that cannot be measured against it.

    Args:
        option: the start of an error message: the command-line option that named the target, such as "--target ".

    Raises:
        UserError: if the target cannot be read, or no run has its metric.
    """
    runs, skipped = with_readable_rows(runs)
    measured = []
    for run in runs:
        # If a run has no value to reach, its configuration still names a metric.
        run_target = read_target(run.config) if run.target.level is None else run.target
        target = _resolve_target(wanted, run_target, option)
        if target.metric in _list_metrics(run):
            measured.append(retargeted(run, target))
        elif run.is_script:
            skipped.append(Skipped(run.directory, "is a script, which has no target"))
        else:
            skipped.append(Skipped(run.directory, f"has no curve of {target.metric}"))
    if runs and not measured:
        hint = _suggest_metrics(target.metric, runs)
        raise UserError(f"{option}{wanted}: no run has a curve of {target.metric}: {hint}")
    return distinguished(measured), skipped


def with_stored_targets(runs: Sequence[ComparedRun], records: Sequence[Mapping[str, Any]]) -> list[ComparedRun]:
    """Return the runs, measured against the targets that a stored table has chosen for them.

    Choosing anew would compare times to different targets, since the choice depends on the curves and on the release.
    """
    record_by_problem = {record.get("problem"): record for record in records if record.get("target")}
    measured = []
    for run in runs:
        record = record_by_problem.get(run.problem, {})
        if record.get("target_reason") and run.target.level is None:
            target = _resolve_target(record["target"], run.target, "the stored target ")
            measured.append(run.changed(summary=summarize_at(run, target), target_reason=record["target_reason"]))
        else:
            measured.append(run)
    return measured


def retargeted(run: ComparedRun, target: Target) -> ComparedRun:
    """Return a run with its results at `target`. If the target is not the run's own, the speedups are dropped.

    Raises:
        UserError: if the run's history is needed and cannot be read.
    """
    if _identify_target(target) == _identify_target(run.target):
        return run
    summary = summarize_at(run, target)
    settings = {"metric": target.metric, "value": target.level, "mode": "max" if target.rises else "min"}
    config = run.config
    evaluated_samples = config.get("problem", {}).get("evaluated_samples")
    # Unless a run's own target was on the test set, it has evaluated at most `evaluated_samples` of that set.
    if evaluated_samples and target.metric.startswith("eval/") and not run.target.metric.startswith("eval/"):
        summary[TEST_SUBSET] = evaluated_samples
    return run.changed(
        manifest={**run.manifest, "config": dict(config) | {"target": config.get("target", {}) | settings}},
        summary={key: value for key, value in summary.items() if key not in AT_TARGET},  # drops the old speedups
        is_retargeted=True,
    )


def summarize_at(run: ComparedRun, target: Target) -> Summary:
    """Return a run's summary with its results at another target, and with the speedups that it had.

    Raises:
        UserError: if the run's history cannot be read.
    """
    summary = retarget(dict(run.summary), [dict(row) for row in run.evaluations], target)
    if target.metric != run.target.metric:  # the recorded common value is one of the other metric
        summary = {key: value for key, value in summary.items() if key not in COMMON_KEYS}
    if run.status == "diverged" and summary.get("target/time_s"):
        return drop_crossing(summary)  # a run that diverged later has not reached the target
    if "time/run_s" not in summary:  # a run that was resumed on the other clock has no times
        summary.pop("target/time_s", None)
        summary.pop("target/samples_per_s", None)
    return summary


def _resolve_target(requested: Wanted, run_target: Target, option: str) -> Target:
    """Resolve the target that the user has asked for, given a run's own target.

    >>> [str(_resolve_target(wanted, Target(0.4), "")) for wanted in ("eval/accuracy>=0.9", "eval/loss=1", 0.5)]
    ['eval/accuracy >= 0.9', 'eval/loss <= 1', 'train/loss <= 0.5']
    """
    if isinstance(requested, Target) and requested.level is not None:
        return requested
    match = _METRIC_RELATION_LEVEL.fullmatch(str(requested).strip())
    level = math.nan
    if match:
        with suppress(ValueError):
            level = float(match[3])
    if match is None or not math.isfinite(level):
        fix = "such as 0.5 or 'eval/accuracy>=0.9', in quotes for the shell"
        raise UserError(f"{option}{requested} must be a number, or a metric with its bound, {fix}")
    metric, relation, _ = match.groups()
    if not metric or (relation == "=" and metric == run_target.metric):
        return replace(run_target, value=level)
    target = Target(loss=None, metric=metric, value=level, mode=_MODES[relation[0]])  # "<=" counts as "<"
    if target.known_mode is None:
        fix = f"write '{metric}<={match[3]}' or '{metric}>={match[3]}'"
        raise UserError(f"{option}{requested} does not state whether the metric should fall or rise: {fix}")
    return target


def _identify_target(target: Target) -> tuple:
    return target.metric, target.level, target.rises


def _list_metrics(run: ComparedRun) -> set[str]:
    """Return the keys of a run's history on which a target may be set."""
    if run.is_script:
        return set()
    keys: set[str] = set()
    for row in run.rows:
        keys.update(row)
    return {key for key in keys if not key.startswith(("progress/", "time/", "perf/"))}


def _suggest_metrics(unknown_metric: str, runs: Sequence[ComparedRun]) -> str:
    """Return a hint that names the runs' most similar metric, or all their metrics if none is similar."""
    metrics: set[str] = set()
    for run in runs:
        metrics |= _list_metrics(run)
    if not metrics:
        return "scripts and predictions have no target, so leave it out"
    sorted_metrics = sorted(metrics)
    suggested = get_close_matches(unknown_metric, sorted_metrics, n=1) or sorted_metrics
    return f"use {' or '.join(suggested)}"
