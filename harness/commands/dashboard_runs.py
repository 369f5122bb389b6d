"""Finds the baselines of a dashboard's runs, and gives W&B's server the runs and the baselines that it lacks.

W&B's local folders do not tell what the server has, since `wandb clean` deletes them. A folder that is needed is
written again from the run's files.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from harness.compare.ranking.references import own_id
from harness.compare.reading.run import ComparedRun
from harness.errors import UserError
from harness.records.baselines import Reference
from harness.records.manifest import LABEL
from harness.records.record import Record
from harness.records.time_scale import ID
from harness.records.tracking import WandB
from harness.records.tracking.wandb_baseline import find_baseline
from harness.records.tracking.wandb_destination import Destination, Present
from harness.records.tracking.wandb_offline import folders, is_in_project, list_offline
from harness.records.tracking.wandb_revisions import Revision, revise, write_baselines
lazy from harness.records.tracking.wandb_runs import MAX_ROWS  # imports wandb


@dataclass(frozen=True)
class TrackedRun:
    """A run, and the settings with which it is on W&B.

    Args:
        is_compared: whether the run is part of the report, which leaves out failed and interrupted runs.
    """

    run: ComparedRun
    settings: WandB
    is_compared: bool

    @property
    def id(self) -> str:
        """The id of the run on W&B."""
        return self.settings.run_id(self.run.id)

    @property
    def is_redirected(self) -> bool:
        """Whether an upload takes the run to another team or project than its files name."""
        return self.settings.direct_upload() != self.settings


def find_baselines(tracked: Sequence[TrackedRun], on_server: Collection[str] = ()) -> dict[str, TrackedRun]:
    """Map the id of each baseline of the tracked runs to one run that uses it.

    A baseline counts only if the server has it (`on_server`), or if it can be uploaded from an offline folder or from
    a run's files. Baselines that are tracked runs themselves are left out.
    """
    baselines: dict[str, TrackedRun] = {}
    for job in tracked:
        for baseline_id in _list_baseline_ids(job):
            if baseline_id in baselines:
                continue
            if baseline_id in on_server or _has_folder(job.settings, baseline_id) or _read_baseline(job, baseline_id):
                baselines[baseline_id] = job
    for job in tracked:
        baselines.pop(job.id, None)
    return baselines


def send_jobs(tracked: Sequence[TrackedRun], destination: Destination) -> list[str]:
    """Upload runs, and return the ids of those that were deleted on the server."""
    present = destination.find_present([job.id for job in tracked])
    for job in tracked:
        record = Record(job.run.directory)
        is_lost = not list_offline(job.settings, job.id) and _is_lacking(present, job.id, _count_rows(record))
        is_in_other_project = job.settings.mode == "online" and job.is_redirected  # it was logged directly to that one
        if is_lost or is_in_other_project:
            list(revise([_read_revision(job)]))  # running this generator writes an offline folder; its advice is unused
    return destination.send({job.id: list_offline(job.settings, job.id) for job in tracked})


def restore_baselines(tracked: Sequence[TrackedRun], destination: Destination) -> dict[str, list[Path]]:
    """Write missing offline folders of baselines again, and return the folders by id. An uploaded one may have none."""
    ids = set()
    for job in tracked:
        ids.update(_list_baseline_ids(job))
    present = destination.find_present(sorted(ids))
    baselines = {}
    for baseline_id, job in find_baselines(tracked, present).items():
        baseline = None if _has_folder(job.settings, baseline_id) else _read_baseline(job, baseline_id)
        if baseline and _is_lacking(present, baseline_id, len(baseline.rows)):
            write_baselines([_read_revision(job)])
        baselines[baseline_id] = list_offline(job.settings, baseline_id)
    return baselines


def _list_baseline_ids(job: TrackedRun) -> list[str]:
    """Return the ids of the baseline with which a run has ended, and of the one that its sweep has chosen."""
    return list(filter(None, (own_id(job.run), job.run.summary.get(ID))))


def _has_folder(settings: WandB, baseline_id: str) -> bool:
    """Return whether a baseline has a folder for the project of these settings. Several projects may share it."""
    return any(is_in_project(settings, folder, baseline_id) for folder in folders(settings, baseline_id))


def _read_baseline(job: TrackedRun, baseline_id: str) -> Reference | None:
    """Return a run's baseline; None unless `baseline_id` is the one that the run's summary names now."""
    logs_baselines = LABEL in job.run.manifest  # versions that wrote no label also sent no baselines to W&B
    if not logs_baselines or baseline_id != job.run.summary.get(ID):
        return None
    with suppress(UserError):  # its files may be damaged
        return find_baseline(Record(job.run.directory))
    return None


def _count_rows(record: Record) -> int:
    """Return the number of rows of a run that has ended; 0 for any other."""
    with suppress(UserError):  # its files may be damaged
        if record.summary().get("run/status") != "running":
            return len(record.rows())
    return 0


def _is_lacking(present: Present, run_id: str, num_rows: int) -> bool:
    """Return whether the server lacks a run altogether, or some of its rows."""
    return run_id not in present or present[run_id] < min(num_rows, MAX_ROWS)  # W&B gets no more rows of a longer run


def _read_revision(job: TrackedRun) -> Revision:
    return Revision.from_record(replace(job.settings, mode="offline"), Record(job.run.directory))
