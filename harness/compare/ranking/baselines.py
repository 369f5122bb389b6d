"""Gives a problem's runs on equal machines one baseline, which `best_baseline.py` chooses, and their speedups over it.

A run's own baseline has the run's learning rate, so a rate that harms the baseline would look like a speedup. So each
run is compared with the best sequential setting, and with that setting's run of its own seed.

Several commands may have timed the best setting (`timings.py`). A run then gets the timing of its own command.

The best setting may miss the target with a run's seed. The run then keeps its own baseline if that one reaches the
target, or if the best value that the run and its baseline both reach is better with the own baseline.

Runs with `baseline=<run id>` keep their baseline. So do searches and ensembles, which are compared with themselves on
one worker.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from harness.compare.grouping.machines import identify_machine
from harness.compare.ranking import timings
from harness.compare.ranking.best_baseline import (
    FROM_RECIPE,
    LIMIT,
    TUNED,
    Baseline,
    choose_baseline,
    is_its_own_measure,
    rate_time,
)
from harness.compare.ranking.candidates import is_named
from harness.compare.ranking.references import attach_baselines, own_id
from harness.compare.ranking.timings import describe_training, get_command, has_timed_baseline
from harness.compare.reading.labels import list_common_settings
from harness.compare.reading.run import ComparedRun
from harness.records.canonical import find_class_name
from harness.records.metrics import COMMON_KEYS, INTERVAL_KEYS, RANGE_KEYS, TIMING_KEYS, compare_at_common_value
from harness.records.speedup import Speedup
from harness.records.time_scale import BEST_FACTOR, ID, OWN_ID
from harness.target import BLEW_UP
from harness.terminal.caveats import MACHINES, SPEED_CHANGE
from harness.terminal.doubts import CHEAPER_STEP, has_cheaper_step
from harness.terminal.speedup import AGE

BASELINE_GONE = "table/baseline_gone"  # a comparison adds this key to summaries, in memory only

_TIME = "target/time_s"
_RESULT = ("speedup/baseline_name", "speedup/baseline_s", "speedup/throughput", "stat/efficiency_ratio")
_OF_ANY_BASELINE: tuple[str, ...] = ("speedup/self", "speedup/self_over", OWN_ID)  # these outlast a change of baseline
_OF_ANY_BASELINE += ("speedup/tune_command", "speedup/recipe_command")
_OF_ANY_BASELINE += ("speedup/self_extent", "speedup/self_limit", "speedup/self_margin_frac", *TIMING_KEYS)
_SEVERAL_MACHINES = "the speedups have different baselines, one for each machine, so compare machines by their times"


def shared(runs: Sequence[ComparedRun]) -> tuple[list[ComparedRun], list[Baseline]]:
    """Recompute the speedups of one problem's runs against each machine's best baseline. Return runs and baselines.

    A run keeps a baseline that the user has named, and so does an algorithm that is compared with itself.
    """
    compared = attach_baselines(runs)
    baselines = []
    for kind in ("real", "simulated"):
        places_by_machine: dict[str, list[int]] = {}
        for place, run in enumerate(runs):
            if run.kind == kind:
                places_by_machine.setdefault(identify_machine(run), []).append(place)
        for machine, places in places_by_machine.items():
            machine_runs = _mark_lost_baselines([compared[place] for place in places])
            best = choose_baseline(machine_runs)
            if best and len(places_by_machine) > 1:
                best = _name_machine(replace(best, machine=machine), machine_runs)
            for place, run in zip(places, _compare_on_machine(machine_runs, best), strict=True):
                compared[place] = run
            if best and any(best.is_that_of(compared[place]) for place in places):
                baselines.append(best)
    return _add_caveat_on_machines(compared), baselines


def _mark_lost_baselines(runs: Sequence[ComparedRun]) -> list[ComparedRun]:
    """Add `BASELINE_GONE` to the runs of one machine that need the curve of a baseline whose files are missing.

    A run with `baseline=none` is compared with the best baseline of the others, so it needs all of theirs.
    """
    lacking = {run.id for run in runs if _lacks_baseline_curve(run)}
    marked = []
    for run in runs:
        is_gone = run.id in lacking or (bool(lacking) and own_id(run) is None)
        marked.append(run.changed(summary={**run.summary, BASELINE_GONE: True}) if is_gone else run)
    return marked


def _lacks_baseline_curve(run: ComparedRun) -> bool:
    """Return whether a run had a whole baseline, which has no curve for the target that the table has instead."""
    needs_curve = own_id(run) and LIMIT not in run.summary and run.has_new_target
    return bool(needs_curve) and not (run.own_baseline and run.own_baseline.has_curve)


def _compare_on_machine(runs: Sequence[ComparedRun], best: Baseline | None) -> list[ComparedRun]:
    """Compare runs with `best`. If the machine's speed has changed, no run gets a timing from another command."""
    seeds = best.pair_seeds(runs) if best else {}
    compared = [_compare_with_best(run.changed(baseline=None), best, seeds) for run in runs]
    change = timings.describe_speed_change(compared)
    if not change:
        return compared
    for place, run in enumerate(compared):
        if run.baseline and has_timed_baseline(run) and get_command(run.baseline) != get_command(run):
            jobs = [other for other in runs if get_command(other) == get_command(run)]
            compared[place] = _compare_with_best(runs[place].changed(baseline=None), choose_baseline(jobs), {})
    return [run.changed(summary={**run.summary, SPEED_CHANGE: change}) for run in compared]


def _name_machine(baseline: Baseline, runs: Sequence[ComparedRun]) -> Baseline:
    """Return a baseline whose label has the settings that set the machine of its runs apart."""
    settings = ",".join(list_common_settings([run.hardware for run in runs]))
    labelled_runs = [run.changed(varied={"hardware": settings, **run.varied}) for run in baseline.cell.runs]
    return replace(baseline, cell=replace(baseline.cell, runs=labelled_runs))


def _add_caveat_on_machines(runs: Sequence[ComparedRun]) -> list[ComparedRun]:
    """Return the runs, with a caveat for those on a clock whose speedups have baselines of several machines."""
    noted = list(runs)
    for kind in ("real", "simulated"):
        places = [place for place, run in enumerate(runs) if run.kind == kind and ID in run.summary]
        has_several_baselines = len({runs[place].summary[ID] for place in places}) > 1
        if has_several_baselines and len({identify_machine(runs[place]) for place in places}) > 1:
            for place in places:
                noted[place] = runs[place].changed(summary={**runs[place].summary, MACHINES: _SEVERAL_MACHINES})
    return noted


def against(run: ComparedRun, baseline: ComparedRun | None) -> ComparedRun:
    """Return a run with its speedups against a baseline; unchanged if the baseline is None or not comparable."""
    if run.has_blown_up:
        without_speedups = {key: number for key, number in run.summary.items() if not is_speedup(key)}
        return run.changed(summary=without_speedups | {BLEW_UP: True})
    if baseline is None or not _is_comparable(run, baseline):
        return run
    if "run/changes" in run.summary or (LIMIT in run.summary and baseline.id == own_id(run)):
        return run  # a resume has changed the run, or its baseline is limited: only the recorded speedups are known
    summary = dict(run.summary)
    for stale_key in (LIMIT, "speedup/baseline_extent", BEST_FACTOR, AGE):
        summary.pop(stale_key, None)
    speedups = _compute_speedups(run, baseline, summary)
    if summary.get(ID, baseline.id) != baseline.id:
        summary[OWN_ID] = own_id(run)
        # The same baseline on another network changes no number, so the summary's remarks on it still hold.
        if any(summary.get(key) != speedups.get(key) for key in _RESULT):
            summary = {key: number for key, number in summary.items() if not depends_on_baseline(key)}
    if _has_cheaper_step(run, baseline):
        speedups[CHEAPER_STEP] = True
    return run.changed(summary=summary | speedups, baseline=baseline)


def _compute_speedups(run: ComparedRun, baseline: ComparedRun, summary: Mapping[str, Any]) -> dict[str, Any]:
    """Return a run's speedups against a baseline. The ranges in its `summary` are scaled like its throughput."""
    speedups = Speedup(run, baseline).summarize()
    if run.has_chosen_target and "speedup/time_to_target" in speedups:  # the files of such a table have both speedups
        speedups |= compare_at_common_value(run.evaluations, baseline.evaluations, run.target)
    for key in RANGE_KEYS:
        if key in summary and "speedup/throughput" in summary:
            speedups[key] = summary[key] * (speedups["speedup/throughput"] / summary["speedup/throughput"])
    if baseline.id != own_id(run) and baseline.time_scale != 1:
        speedups[BEST_FACTOR] = baseline.time_scale
    return speedups


def _has_cheaper_step(run: ComparedRun, baseline: ComparedRun) -> bool:
    """Return whether a speedup may exceed the number of workers, through a cheaper step or another optimizer."""
    if run.summary.get("time/clock") != "wall" and "measured/step_s" not in run.summary:
        return False
    optimizers = set()
    for compared in (run, baseline):
        optimizer = compared.config.get("algorithm", {}).get("optimizer") or {}
        optimizers.add(find_class_name(optimizer))
    return len(optimizers - {""}) > 1 or has_cheaper_step(run.config, baseline.summary)


def depends_on_baseline(key: str) -> bool:
    """Return whether a key of `summary.json` is out of date when a run gets another baseline."""
    if key in ("stat/efficiency_ratio", *COMMON_KEYS, *INTERVAL_KEYS):
        return True
    return key.startswith("speedup/") and not key.startswith("speedup/timing") and key not in _OF_ANY_BASELINE


def is_speedup(key: str) -> bool:
    """Return whether a key of `summary.json` compares a run with another one."""
    return depends_on_baseline(key) or key.startswith("speedup/")


def _compare_with_best(run: ComparedRun, best: Baseline | None, paired_seeds: Mapping[int, int]) -> ComparedRun:
    """Return a run compared with the best baseline, or with its own one in the cases listed at the top of this file."""
    if best is None or is_named(run) or is_its_own_measure(run):
        return against(run, run.own_baseline)
    baseline = best.find_partner(run, paired_seeds.get(run.seed, run.seed)) or run.own_baseline
    if baseline and _has_timed_itself(run, baseline):
        baseline = run.own_baseline
    compared = against(run, baseline)
    if compared.baseline is None:
        return compared
    if _TIME not in compared.baseline.summary:  # this baseline missed the target, so the run's own one may tell more
        against_own_baseline = against(run, run.own_baseline)
        if _rate_comparison(against_own_baseline) > _rate_comparison(compared):
            return against_own_baseline
    summary = dict(compared.summary)
    if best.is_tuned:
        summary.pop("speedup/tune_command", None)
    summary[TUNED] = best.is_tuned
    summary.pop(FROM_RECIPE, None)
    if best.is_from_recipe:
        summary[FROM_RECIPE] = True
    return compared.changed(summary=summary)


def _has_timed_itself(run: ComparedRun, best: ComparedRun) -> bool:
    """Return whether the run's own baseline, which its command has timed, can stand in for `best`."""
    baseline = run.own_baseline
    if baseline is None or not has_timed_baseline(run):
        return False
    if baseline.id == best.id or get_command(best) == get_command(run):
        return baseline.id == best.id
    # Another command has timed `best`. The run's own timing is preferred if it is as exact, and of the same training.
    is_as_exact = LIMIT not in run.summary and rate_time(baseline) >= rate_time(best)
    return is_as_exact and describe_training(baseline) == describe_training(best)


def _rate_comparison(run: ComparedRun) -> float:
    """Return a number that is larger if a run is compared with its baseline at a better value."""
    if "speedup/time_to_target" in run.summary:
        return math.inf
    if "target/common_value" not in run.summary:
        return -math.inf
    if run.target.rises:
        return run.summary["target/common_value"]
    return -run.summary["target/common_value"]


def _is_comparable(run: ComparedRun, baseline: ComparedRun) -> bool:
    """Return whether a run finished with the baseline's target and samples per epoch. A data file may have changed."""
    if run.status != "finished" or "perf/samples_per_s" not in run.summary or run.target != baseline.target:
        return False
    run_samples = _count_epoch_samples(run.summary)
    baseline_samples = _count_epoch_samples(baseline.summary)
    if run_samples is None or baseline_samples is None:
        return True
    return math.isclose(run_samples, baseline_samples, rel_tol=1e-10)


def _count_epoch_samples(summary: Mapping[str, Any]) -> float | None:
    if "target/samples_per_s" not in summary:
        return None
    return summary["target/samples_per_s"] * summary[_TIME] / summary["stat/epochs_to_target"]
