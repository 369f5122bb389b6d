"""Finds the baseline of a run whose folder does not hold it, as in releases up to 0.16.

Such a baseline lies in `baselines/` of the run's `runs_dir`, or is listed in its index. Its files have its first
timing, and the run's summary has the factor for the time that the run's command has measured.
"""

from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from harness.errors import UserError
from harness.records.baselines import Reference
from harness.records.index import BASELINES, RunIndex
from harness.records.record import Record
from harness.records.time_scale import get_factor


def find_record(baseline_id: str, directory: Path, runs_dir: str | None) -> Record | None:
    """Return the record of a baseline of the run in `directory`; None if it is gone.

    The run's parent folders are tried first, since its `runs_dir` may have moved.
    """
    for root in [*directory.resolve().parents, Path(str(runs_dir or "runs"))]:
        with suppress(OSError, UserError):  # a parent folder may belong to another user
            record = Record(root / BASELINES / baseline_id)
            if not record.directory.is_dir():
                record = RunIndex(root).get(baseline_id) or record
            if record.manifest().get("id") == baseline_id:
                return record
    return None


def read_old_baseline(record: Record, baseline_id: str) -> Reference | None:
    """Return a run's baseline at the time that the run's command has measured; None if it is gone.

    Raises:
        UserError: if the files of either cannot be read.
    """
    baseline = find_record(baseline_id, record.directory, record.manifest()["config"].get("runs_dir"))
    if baseline is None:
        return None
    return Reference.from_record(baseline).apply_timings([get_factor(record.summary(), baseline_id) or 1.0])


def add_manifest(reference: Reference, directory: Path, runs_dir: str) -> Reference:
    """Return a baseline that an earlier release has kept for a resume, with its manifest unless its folder is gone."""
    if reference.manifest or not reference.rows:
        return reference
    record = find_record(reference.summary["run/id"], directory, runs_dir)
    if record is None:
        return reference
    return replace(reference, manifest=record.manifest(), summary=reference.summary | {"run/status": "finished"})
