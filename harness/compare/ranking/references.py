"""Gives the runs of a table the baselines that their folders hold, at the table's target.

A run can have two baselines. The original one (`own_baseline`) is the one that it had when it ended. The present
one (`baseline`) is the one that its recorded speedups are against. They differ if the run's sweep has found a
better baseline afterwards.
"""

from collections.abc import Sequence
from contextlib import suppress

from harness.compare.ranking.timings import apply_median, get_command, has_timed_baseline
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.runs import normalize_run
from harness.compare.reading.targets import retargeted
from harness.errors import UserError
from harness.records.baselines import BaselineReader, Reference
from harness.records.time_scale import COMMAND_ID, ID, OWN_ID, RECORD_AGE
from harness.terminal.speedup import AGE


def own_id(run: ComparedRun) -> str | None:
    """Return the id of the baseline that a run had when it ended; None if it had none."""
    return run.summary.get(OWN_ID, run.summary.get(ID))


def attach_baselines(runs: Sequence[ComparedRun]) -> list[ComparedRun]:
    """Return one problem's runs at their median times, with both of their baselines."""
    reader = BaselineReader(runs)
    # The keys are ids and timings, since the jobs of a sweep hold copies of one baseline.
    converted: dict[tuple, ComparedRun | None] = {}

    def find_baseline(run: ComparedRun, baseline_id: str | None) -> ComparedRun | None:
        if baseline_id is None:
            return None
        if baseline_id == run.id:
            return _add_command(run, run) if run.is_usable_as_baseline else None
        reference = reader.find(run, baseline_id, run.target.metric)
        if reference is None:
            return None
        key = (baseline_id, reference.factor, len(reference.rows))
        if key not in converted:
            converted[key] = _convert_baseline(reference, run)
        baseline = converted[key]
        return baseline and _add_command(baseline, run)

    attached = []
    for run in runs:
        original = find_baseline(run, own_id(run))
        present = find_baseline(run, run.summary.get(ID))
        attached.append(apply_median(run, original).changed(own_baseline=original, baseline=present))
    return attached


def references(runs: Sequence[ComparedRun]) -> dict[str, ComparedRun]:
    """Return the usable baselines among a problem's runs and their own baselines, by id, all at the runs' target."""
    baselines: list[ComparedRun] = []
    for run in attach_baselines(runs):
        baselines += filter(None, (run.own_baseline, run.baseline))
    return {run.id: run for run in [*baselines, *runs] if run.is_usable_as_baseline}


def _convert_baseline(reference: Reference, run: ComparedRun) -> ComparedRun | None:
    """Return a run's baseline as a `ComparedRun` at that run's target; None if it cannot give speedups."""
    baseline = ComparedRun(
        run.directory, reference.manifest, reference.summary, time_scale=reference.factor, stored=reference
    )
    with suppress(UserError, LookupError):  # the file may have been edited
        baseline = retargeted(normalize_run(baseline).changed(roles=run.roles), run.target)
        return baseline if baseline.is_usable_as_baseline else None
    return None


def _add_command(baseline: ComparedRun, run: ComparedRun) -> ComparedRun:
    """Return a baseline with the command that has timed it for a run, and with its age and disturbance at that time."""
    if run.summary.get("time/clock") == "virtual" and not has_timed_baseline(run):
        return baseline
    summary = {**baseline.summary, COMMAND_ID: get_command(run)}
    for key, key_in_run in ((RECORD_AGE, AGE), ("perf/disturbed_frac", "speedup/baseline_disturbed_frac")):
        if baseline.id == run.summary[ID] and key_in_run in run.summary:
            summary[key] = run.summary[key_in_run]
    return baseline.changed(summary=summary)
