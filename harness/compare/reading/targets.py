"""Measures recorded runs against another target than their own, from their histories and probes."""

import math
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from difflib import get_close_matches
from typing import Literal

from harness.compare.reading.naming import distinguished
from harness.compare.reading.run import Run
from harness.compare.reading.runs import Skipped, with_readable_rows
from harness.errors import UserError
from harness.records.judging import AT_TARGET
from harness.records.metrics import retarget
from harness.target import Target

Wanted = Target | str | float  # a target, a text such as "eval/accuracy>=0.9", or a value of each run's own metric
TEST_SUBSET = "target/test_samples_max"  # marks a run whose new target may be measured on a part of the test set

_TYPED = re.compile(r"(?:([^<>=]+?)\s*(<=|>=|<|>|=)\s*)?([^<>=]+)")
_MODES: dict[str, Literal["auto", "min", "max"]] = {"<": "min", ">": "max", "=": "auto"}


def with_target(runs: Sequence[Run], wanted: Wanted, option: str) -> tuple[list[Run], list[Skipped]]:
    """Return the runs with their results at another target, and the runs that cannot be measured against it.

    Args:
        option: the option with which the user has named the target, such as "--target ".

    Raises:
        UserError: if the target cannot be read, or no run has its metric.
    """
    runs, skipped = with_readable_rows(runs)
    found = []
    for run in runs:
        target = _target(wanted, run.target, option)
        if target.metric in _metrics(run):
            found.append(retargeted(run, target))
        else:
            reason = "is a script, which has no target" if run.is_script else f"has no curve of {target.metric}"
            skipped.append(Skipped(run.directory, reason))
    if runs and not found:
        known = sorted({key for run in runs for key in _metrics(run)})
        close = get_close_matches(target.metric, known, n=1) or known
        hint = f"use {' or '.join(close)}" if close else "scripts and predictions have no target, so leave it out"
        raise UserError(f"{option}{wanted}: no run has a curve of {target.metric}: {hint}")
    return distinguished(found), skipped


def retargeted(run: Run, target: Target) -> Run:
    """Return a run with its results at `target`. If the target is not the run's own, the speedups are dropped.

    Raises:
        UserError: if the run's history is needed and cannot be read.
    """
    if _identity(target) == _identity(run.target):
        return with_uncertainty(run)
    summary = retarget(dict(run.summary), [dict(row) for row in run.evaluations], target)
    settings = {"metric": target.metric, "value": target.level, "mode": "max" if target.rises else "min"}
    config = run.config
    evaluated_samples = config.get("problem", {}).get("evaluated_samples")
    if evaluated_samples and target.metric.startswith("eval/") and not run.target.metric.startswith("eval/"):
        summary[TEST_SUBSET] = evaluated_samples
    return run.changed(
        manifest={**run.manifest, "config": config | {"target": config.get("target", {}) | settings}},
        summary={key: value for key, value in summary.items() if key not in AT_TARGET},
        is_retargeted=True,
    )


def with_uncertainty(run: Run) -> Run:
    """Return a run with `target/uncertainty_frac`, which earlier versions did not record."""
    key = "target/uncertainty_frac"
    if key not in run.summary and run.summary.get("target/time_s"):
        with suppress(UserError):  # the table can be shown without the history
            found = run.target.summary([row for row in run.rows if "progress/sample" in row])
            if key in found:
                return run.changed(summary={**run.summary, key: found[key]})
    return run


def _target(wanted: Wanted, own: Target, option: str) -> Target:
    """Resolve the target that the user has asked for, given a run's own target.

    >>> [str(_target(each, Target(0.4), "")) for each in ("eval/accuracy>=0.9", "eval/loss=1", 0.5)]
    ['eval/accuracy >= 0.9', 'eval/loss <= 1', 'train/loss <= 0.5']
    """
    if isinstance(wanted, Target) and wanted.level is not None:
        return wanted
    match = _TYPED.fullmatch(str(wanted).strip())
    level = math.nan
    with suppress(ValueError):
        level = float(match[3]) if match else level
    if match is None or not math.isfinite(level):
        fix = "such as 0.5 or 'eval/accuracy>=0.9', in quotes for the shell"
        raise UserError(f"{option}{wanted} must be a number, or a metric with its bound, {fix}")
    return Target(None, match[1], level, _MODES[match[2][0]]) if match[1] else replace(own, value=level)


def _identity(target: Target) -> tuple:
    return () if target.level is None else (target.metric, target.level, target.rises)


def _metrics(run: Run) -> set[str]:
    """Return the keys of a run's history on which a target may be set."""
    keys = set() if run.is_script else {key for row in run.rows for key in row}
    return {key for key in keys if not key.startswith(("progress/", "time/", "perf/"))}
