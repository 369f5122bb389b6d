"""Gives the runs of releases up to 0.16 the baselines that `baselines.json` holds today.

Only a run with checkpoints had that file. Its baselines lie in `baselines/` of its `runs_dir`, or are listed in the
index. Their files have their first timing, and the run's summary has the factor for the time that its command measured.
If that folder is gone, the speedups against a baseline imply its summary. It then has no curve, and so serves only at
the recorded target.

An *entry* has the fields of a `Reference`, with the times that its `factors` give it.
"""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from statistics import median
from typing import Any

from harness.errors import UserError
from harness.records.canonical import digest
from harness.records.index import BASELINES, RunIndex
from harness.records.metrics import Row
from harness.records.migrations.manifests import migrate_manifest_
from harness.records.migrations.summaries import migrate_summary
from harness.records.record import Record, StoredRun
from harness.records.time_scale import (
    BEST_FACTOR,
    ID,
    OWN_ID,
    TIMING_FACTOR,
    find_median_factor,
    scale_rows,
    scale_times,
)
from harness.target import NOISE

type Entry = dict[str, Any]


def migrate_baselines_(content: dict[str, Any], path: Path) -> dict[str, Entry]:
    """Bring the content of the file `path` into today's form, and take out the baselines that have an earlier one.

    Returns:
        the entries of those baselines by their roles. They serve a resume, and may lack the timing of the speedups.
    """
    if "runs" not in content:
        content["runs"] = {role: content.pop(role) for role in ("baseline", "alone")}
    runs_manifest: dict[str, Any] = {"config": {}}
    with suppress(UserError):  # whoever reads the run reports that
        runs_manifest = Record(path.parent).manifest()
    earlier = {}
    for role, stored in list(content["runs"].items()):
        if stored and "curve" in stored:
            migrate_manifest_(stored["manifest"], path)
        elif content["runs"].pop(role):
            earlier[role] = _complete_entry(stored, path.parent, runs_manifest)
    _hash_class_names_(content.get("settings", {}), runs_manifest["config"])
    return earlier


def _complete_entry(entry: Entry, directory: Path, runs_manifest: Mapping[str, Any]) -> Entry:
    """Return a baseline that was kept for a resume with today's crossing, and with its manifest unless that is gone."""
    rows: list[Row] = entry["rows"][:1]  # the row of the initial model has no rate yet
    probes: list[Row] = []
    for row in entry["rows"][1:]:
        if "perf/samples_per_s" in row:  # only a regular evaluation records this rate
            rows.append(row)
        else:
            probes.append(row)
    summary = migrate_summary(entry["summary"], (), lambda: (rows, probes))
    entry = entry | {"summary": summary}
    record = _find_record(summary["run/id"], directory, runs_manifest) if rows else None
    if record is not None:
        entry |= {"summary": summary | {"run/status": "finished"}, "manifest": record.manifest()}
    return _scale_entry(entry, median(entry.get("factors") or [1.0]))


def _scale_entry(entry: Entry, factor: float) -> Entry:
    return entry | {"rows": scale_rows(entry["rows"], factor), "summary": scale_times(entry["summary"], factor)}


def _hash_class_names_(hashes: dict[str, str], config: Mapping[str, Any]) -> None:
    """Replace the hashes of the run's classes, which included their modules up to release 0.6."""
    for group in hashes.keys() & config.keys() & {"algorithm", "hardware"}:
        target = config[group].get("_target_", "")
        if hashes[group] == digest(target):
            hashes[group] = digest(target.rpartition(".")[2])


class Recovery:
    """Finds the baselines that the folders of some runs lack, and reads each only once."""

    def __init__(self, runs: Sequence[StoredRun]) -> None:
        self._runs = runs
        self._entries: dict[str, Entry | None] = {}  # by id

    def find(self, run: StoredRun, baseline_id: str) -> Entry | None:
        """Return a run's baseline, with the factor that the run's command has measured; None if nothing is left."""
        if baseline_id not in self._entries:
            self._entries[baseline_id] = self._read_record(baseline_id) or self._infer_entry(baseline_id)
        entry = self._entries[baseline_id]
        factor = _get_factor(run.summary, baseline_id)
        if entry is None or factor is None:
            return entry
        return _scale_entry(entry, factor / entry["factors"][0]) | {"factors": [factor]}

    def _read_record(self, baseline_id: str) -> Entry | None:
        """Read a baseline that is one of the runs, or that any of them leads to."""
        for run in sorted(self._runs, key=lambda run: run.manifest["id"] != baseline_id):
            record: Record | None = None
            if run.manifest["id"] == baseline_id:
                record = Record(run.directory)
            elif baseline_id in (run.summary.get(ID), run.summary.get(OWN_ID)):
                record = _find_record(baseline_id, run.directory, run.manifest)
            if record is None:
                continue
            rows: list[Row] = []
            with suppress(UserError):  # its summary still serves at the recorded target
                rows = record.evaluations()
            with suppress(UserError):
                return {"rows": rows, "summary": record.summary(), "manifest": record.manifest(), "factors": [1.0]}
        return None

    def _infer_entry(self, baseline_id: str) -> Entry | None:
        runs = [run for run in self._runs if run.summary.get(ID) == baseline_id]
        # A speedup to the target gives the baseline's time. Among equals, runs with their original baseline come first.
        runs.sort(key=lambda run: ("speedup/time_to_target" not in run.summary, OWN_ID in run.summary))
        for run in runs:
            with suppress(KeyError, ZeroDivisionError):
                summary = _infer_summary(scale_times(run.summary, find_median_factor(run.summary)), run.manifest)
                entry = {"rows": [], "summary": summary, "factors": [_get_factor(run.summary, baseline_id) or 1.0]}
                return entry | {"manifest": _infer_manifest(summary, run.manifest)}
        return None


def _get_factor(summary: Mapping[str, Any], baseline_id: str) -> float | None:
    """Return the factor by which a run scales a baseline's recorded times; None if it has none for that baseline."""
    if baseline_id == summary.get(OWN_ID, summary.get(ID)):
        return summary.get(TIMING_FACTOR)
    return summary.get(BEST_FACTOR) if baseline_id == summary.get(ID) else None


def _find_record(baseline_id: str, directory: Path, manifest: Mapping[str, Any]) -> Record | None:
    """Return the record of a baseline of the run in `directory`; None if it is gone.

    The run's parent folders are tried first, since its `runs_dir` may have moved.
    """
    for root in [*directory.resolve().parents, Path(str(manifest["config"].get("runs_dir") or "runs"))]:
        with suppress(OSError, UserError):  # a parent folder may belong to another user
            record = Record(root / BASELINES / baseline_id)
            if not record.directory.is_dir():
                record = RunIndex(root).get(baseline_id) or record
            if record.manifest().get("id") == baseline_id:
                return record
    return None


def _infer_manifest(summary: Mapping[str, Any], runs_manifest: Mapping[str, Any]) -> dict[str, Any]:
    """Return the manifest that the name of a baseline and the manifest of its run imply."""
    name = summary["run/name"]  # such as "sim-sgd(batch_size=8)-numa2-w1-s0"
    algorithm = name.partition("-")[2].partition("-")[0].partition("(")[0]  # "sgd" in this example
    workers_match = re.search(r"-w(\d+)-s\d+$", name)
    return {
        **runs_manifest,
        "id": summary["run/id"],
        "name": name,
        "num_workers": int(workers_match[1]) if workers_match else 1,
        "tags": [algorithm, *runs_manifest["tags"][1:3]],
        "config": {},  # an empty config tells other code that the baseline's folder is gone
    }


def _infer_summary(recorded: Mapping[str, Any], runs_manifest: Mapping[str, Any]) -> dict[str, Any]:
    """Return the summary that the speedups in a run's summary imply for its baseline."""
    summary: dict[str, Any] = {
        "run/id": recorded[ID],
        "run/name": recorded["speedup/baseline_name"],
        "run/kind": runs_manifest["kind"],
        "run/num_workers": 1,
        "run/status": "finished",
        "time/clock": runs_manifest["clock"],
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
