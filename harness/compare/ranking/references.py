"""Finds the baseline runs that recorded speedups refer to, in `baselines/` and in the index of a run's `runs_dir`."""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from harness.compare.reading.run import Run
from harness.compare.reading.runs import read_run
from harness.compare.reading.targets import retargeted
from harness.errors import UserError
from harness.records.index import RunIndex
from harness.records.metrics import compare_at_target
from harness.records.time_scale import ID as ID
from harness.records.time_scale import OWN_ID as OWN_ID
from harness.records.time_scale import find_median_factor, get_factor
from harness.target import NOISE


def own_id(run: Run) -> str | None:
    """Return the id of the baseline that a run had when it ended; None if it had none."""
    return run.summary.get(OWN_ID, run.summary.get(ID))


def references(runs: Sequence[Run]) -> dict[str, Run]:
    """Return the usable baselines among a problem's runs and their own baselines, by id, all at the runs' target.

    If a baseline's folder is gone, the baseline is reconstructed from the speedups against it.
    """
    runs_by_id = {run.id: run for run in runs}
    indexes: dict[Path, dict[str, str]] = {}  # a cache: for each `runs_dir`, the folders of its runs by id
    referrals = [(own_id(run), run) for run in runs]  # the id of a run's original baseline, and the run
    referrals += [(run.summary.get(ID), run) for run in runs]  # the same for a baseline that may have replaced it
    for baseline_id, run in referrals:
        if baseline_id and baseline_id not in runs_by_id:
            baseline = _read_baseline(baseline_id, run, indexes)
            if baseline:
                runs_by_id[baseline_id] = baseline
    # Reconstruct each baseline that is still missing from the first run that refers to it. Runs with a speedup to the
    # target come first, since it gives the baseline's time. Among equals, those that kept their original baseline do.
    for run in sorted(runs, key=lambda run: ("speedup/time_to_target" not in run.summary, OWN_ID in run.summary)):
        if ID in run.summary and run.summary[ID] not in runs_by_id:
            baseline = _reconstruct_baseline(run)
            if baseline:
                runs_by_id[baseline.id] = baseline
    return {run_id: run for run_id, run in runs_by_id.items() if _is_usable(run)}


def _read_baseline(baseline_id: str, run: Run, indexes: dict[Path, dict[str, str]]) -> Run | None:
    for folder in _find_folders(baseline_id, run, indexes):
        candidate = read_run(folder)
        if isinstance(candidate, Run) and candidate.id == baseline_id:
            with suppress(UserError):
                return retargeted(candidate.changed(roles=run.roles), run.target)
    return None


def _find_folders(baseline_id: str, run: Run, indexes: dict[Path, dict[str, str]]) -> Iterator[Path]:
    """Yield the folders that may hold a baseline. The run's parents come first, since its `runs_dir` may have moved."""
    roots = [*run.directory.resolve().parents, Path(str(run.config.get("runs_dir", "runs")))]
    for root in roots:
        with suppress(OSError):  # a parent folder may belong to another user
            folder = root / "baselines" / baseline_id
            if folder.is_dir():
                yield folder
            if root not in indexes:
                indexes[root] = {entry.id: entry.directory for entry in RunIndex(root).entries()}
            if baseline_id in indexes[root]:
                yield root / indexes[root][baseline_id]


def _reconstruct_baseline(run: Run) -> Run | None:
    """Reconstruct a run's baseline from the run's speedups; None if the run has no baseline."""
    try:
        summary = _reconstruct_summary(run.scale_times(find_median_factor(run.summary)))  # at the run's median timing
    except (KeyError, ZeroDivisionError):
        return None
    name = summary["run/name"]  # such as "sim-sgd(batch_size=8)-numa2-w1-s0"
    algorithm = name.partition("-")[2].partition("-")[0].partition("(")[0]  # "sgd" in this example
    workers_match = re.search(r"-w(\d+)-s\d+$", name)
    manifest = {
        **run.manifest,
        "id": summary["run/id"],
        "name": name,
        "num_workers": int(workers_match[1]) if workers_match else 1,
        "tags": [algorithm, run.machine, run.problem_option],
        "config": {},  # an empty config tells other code that the baseline's folder is gone
    }
    time_scale = get_factor(run.summary, summary["run/id"]) or 1.0
    return Run(run.directory / "baseline", manifest, summary, time_scale=time_scale)


def _reconstruct_summary(run: Run) -> dict[str, Any]:
    """Return the summary that a run's speedups imply for its baseline."""
    recorded = run.summary
    summary: dict[str, Any] = {
        "run/id": recorded[ID],
        "run/name": recorded["speedup/baseline_name"],
        "run/kind": run.kind,
        "run/num_workers": 1,
        "run/status": "finished",
        "time/clock": run.clock,
        "time/run_s": recorded.get("speedup/baseline_s", 0.0),
    }
    for key in ("target/value", "target/metric", "target/mode"):
        if key in recorded:
            summary[key] = recorded[key]
    summary["perf/samples_per_s"] = recorded["perf/samples_per_s"] / recorded["speedup/throughput"]
    summary["perf/disturbed_frac"] = recorded.get("speedup/baseline_disturbed_frac", 0.0)
    if "speedup/time_to_target" in recorded:
        summary["target/time_s"] = recorded["target/time_s"] * recorded["speedup/time_to_target"]
        summary["stat/epochs_to_target"] = recorded["stat/epochs_to_target"] * recorded["stat/efficiency_ratio"]
        rate = recorded["target/samples_per_s"] / recorded["speedup/throughput"]
        summary["target/samples_per_s"] = rate
        summary["perf/samples_per_s"] = rate
        summary[NOISE] = recorded.get(NOISE, 0.0)  # the baseline's curve is gone, and was about as noisy as the run's
    return summary


def _is_usable(run: Run) -> bool:
    """Return whether a run finished and has the numbers that speedups need, as a comparison with itself shows."""
    try:
        return run.status == "finished" and "speedup/throughput" in compare_at_target(run.summary, run.summary)
    except (ArithmeticError, LookupError, TypeError):
        return False
