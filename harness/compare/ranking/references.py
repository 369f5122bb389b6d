"""Finds the baseline runs that recorded speedups refer to, in `baselines/` and in the index of a run's `runs_dir`."""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from harness.compare.reading.run import Run
from harness.compare.reading.runs import read_run
from harness.compare.reading.targets import retargeted
from harness.errors import UserError
from harness.records.index import RunIndex
from harness.records.metrics import TIMING_FACTOR, compare

ID = "speedup/baseline_id"
OWN_ID = "speedup/own_baseline_id"  # the key of a run's original baseline, if another one has replaced it


def own_id(run: Run) -> str | None:
    """Return the id of the baseline that a run had when it ended; None if it had none."""
    return run.summary.get(OWN_ID, run.summary.get(ID))


def references(runs: Sequence[Run]) -> dict[str, Run]:
    """Return the usable baselines among a problem's runs and their own baselines, by id, all at the runs' target.

    If a baseline's folder is gone, the baseline is reconstructed from the speedups against it.
    """
    found = {run.id: run for run in runs}
    indexes: dict[Path, dict[str, str]] = {}
    named = [(own_id(run), run) for run in runs] + [(run.summary.get(ID), run) for run in runs]
    for wanted, run in named:
        if wanted and wanted not in found and (read := _read(wanted, run, indexes)):
            found[wanted] = read
    for run in sorted(runs, key=lambda run: ("speedup/time_to_target" not in run.summary, OWN_ID in run.summary)):
        if ID in run.summary and run.summary[ID] not in found and (implied := _implied(run)):
            found[implied.id] = implied
    return {key: run for key, run in found.items() if _is_usable(run)}


def _read(wanted: str, run: Run, indexes: dict[Path, dict[str, str]]) -> Run | None:
    for folder in _folders(wanted, run, indexes):
        if isinstance(found := read_run(folder), Run) and found.id == wanted:
            with suppress(UserError):
                return retargeted(found.changed(roles=run.roles), run.target)
    return None


def _folders(wanted: str, run: Run, indexes: dict[Path, dict[str, str]]) -> Iterator[Path]:
    """Yield the folders that may hold a run's baseline. Its `runs_dir` may have been moved, or lie elsewhere."""
    roots = [*run.directory.resolve().parents, Path(str(run.config.get("runs_dir", "runs")))]
    for root in roots:
        with suppress(OSError):  # a parent folder may belong to another user
            if (folder := root / "baselines" / wanted).is_dir():
                yield folder
            if root not in indexes:
                indexes[root] = {entry.id: entry.directory for entry in RunIndex(root).entries()}
            if wanted in indexes[root]:
                yield root / indexes[root][wanted]


def _implied(run: Run) -> Run | None:
    """Reconstruct a run's baseline from the run's speedups; None if the run has no baseline."""
    own = run.summary
    with suppress(KeyError, ZeroDivisionError):
        name = own["speedup/baseline_name"]
        summary = {"run/id": own[ID], "run/name": name, "run/kind": run.kind, "run/num_workers": 1}
        summary |= {"run/status": "finished", "time/clock": run.clock, "time/run_s": own.get("speedup/baseline_s", 0.0)}
        summary |= {key: own[key] for key in ("target/value", "target/metric", "target/mode") if key in own}
        factor = own.get(TIMING_FACTOR, 1.0) if own_id(run) == own[ID] else 1.0
        summary["perf/samples_per_s"] = factor * own["perf/samples_per_s"] / own["speedup/throughput"]
        summary["perf/disturbed_frac"] = own.get("speedup/baseline_disturbed_frac", 0.0)
        if "speedup/time_to_target" in own:
            summary["target/time_s"] = own["target/time_s"] * own["speedup/time_to_target"] / factor
            summary["stat/epochs_to_target"] = own["stat/epochs_to_target"] * own["stat/efficiency_ratio"]
            rate = factor * own["target/samples_per_s"] / own["speedup/throughput"]
            summary |= {"target/samples_per_s": rate, "perf/samples_per_s": rate}
        option = name.partition("-")[2].partition("-")[0].partition("(")[0]
        workers = int(match[1]) if (match := re.search(r"-w(\d+)-s\d+$", name)) else 1
        identity = {"id": own[ID], "name": name, "num_workers": workers, "tags": [option, *run.manifest["tags"][1:3]]}
        return Run(run.directory / "baseline", {**run.manifest, **identity, "config": {}}, summary)
    return None


def _is_usable(run: Run) -> bool:
    """Return whether a run finished, and has the numbers that speedups are computed from."""
    try:
        return run.status == "finished" and "speedup/throughput" in compare(dict(run.summary), dict(run.summary))
    except (ArithmeticError, LookupError, TypeError):
        return False
