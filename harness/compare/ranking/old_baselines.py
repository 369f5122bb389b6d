"""Gives a table the baselines of runs whose folders do not hold them, as in releases up to 0.16.

Such a baseline is another run of the table, or is found by `records/old_baselines.py`. If its folder is gone, it is
reconstructed from the speedups against it. It then has no curve, and so serves only at the recorded target.
"""

import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from harness.compare.reading.run import Run
from harness.compare.reading.runs import read_run
from harness.compare.reading.targets import retargeted
from harness.errors import UserError
from harness.records.old_baselines import find_record
from harness.records.time_scale import ID, OWN_ID, find_median_factor, get_factor
from harness.target import NOISE


class OldBaselines:
    """Finds baselines for the runs of one table, and reads each only once."""

    def __init__(self, runs: Sequence[Run]) -> None:
        self._runs = runs
        self._recorded: dict[str, Run | None] = {run.id: run for run in runs}  # by id, before any factor is applied

    def find(self, run: Run, baseline_id: str) -> Run | None:
        """Return a run's baseline at the time that the run's command has measured; None if there is no usable one."""
        if baseline_id not in self._recorded:
            self._recorded[baseline_id] = self._recover(baseline_id)
        baseline = self._recorded[baseline_id]
        if baseline is None or not baseline.is_usable_as_baseline:
            return None
        factor = get_factor(run.summary, baseline_id)
        return baseline.scale_times(factor) if factor else baseline

    def _recover(self, baseline_id: str) -> Run | None:
        """Read a baseline through any run that refers to it, or else reconstruct it."""
        runs = [run for run in self._runs if baseline_id in (run.summary.get(ID), run.summary.get(OWN_ID))]
        for run in runs:
            record = find_record(baseline_id, run.directory, run.config.get("runs_dir"))
            baseline = record and read_run(record.directory)
            if isinstance(baseline, Run):
                with suppress(UserError):
                    return retargeted(baseline.changed(roles=run.roles), run.target)
        # A speedup to the target gives the baseline's time. Among equals, runs with their original baseline come first.
        runs.sort(key=lambda run: ("speedup/time_to_target" not in run.summary, OWN_ID in run.summary))
        for run in runs:
            if run.summary[ID] == baseline_id and (baseline := _reconstruct_baseline(run)):
                return baseline
        return None


def _reconstruct_baseline(run: Run) -> Run | None:
    """Reconstruct a run's baseline from the run's speedups; None if the run has no baseline."""
    try:
        summary = _reconstruct_summary(run.scale_times(find_median_factor(run.summary)))  # at the run's median timing
    except KeyError, ZeroDivisionError:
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
