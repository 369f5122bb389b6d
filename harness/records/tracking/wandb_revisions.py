"""Brings Weights & Biases up to date with runs whose files were written or changed after they had ended.

An online run is resumed, and gets its new summary. An offline run is written again. A run's baseline is written too,
unless W&B has it.
"""

import os
import shlex
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any, Self

from harness.environment.working_directory import typed_in
from harness.errors import UserError, unwritable
from harness.records.baselines import Reference
from harness.records.manifest import RunInfo
from harness.records.metrics import Row
from harness.records.record import Record
from harness.records.time_scale import OWN_ID
from harness.records.tracker import exit_code_of
from harness.records.tracking import WandB
from harness.records.tracking.wandb_baseline import add_points, find_baseline, read_info, write_baseline
from harness.records.tracking.wandb_content import COMPARED_UP_TO, Axes
from harness.records.tracking.wandb_offline import OfflineRun, folders, mark_latest, unsent
from harness.records.tracking.wandb_sync import sync_folders
lazy from harness.records.tracking import wandb_runs, wandb_tracker  # wandb takes a second to import


@dataclass(frozen=True)
class Revision:
    """All that W&B is to have of a run.

    Args:
        settings: the W&B settings with which the run is tracked.
        summary: the whole summary, since the run on W&B loses every key that it lacks.
        rows: the run's history, with its points against the baseline. Without any rows, W&B keeps those that it has.
        started: when the run began.
        baseline: the full baseline that `summary` names, or None.
    """

    settings: WandB
    info: RunInfo
    summary: Mapping[str, Any]
    rows: Sequence[Row] = ()
    started: datetime = field(default_factory=datetime.now)
    baseline: Reference | None = None

    @classmethod
    def from_record(cls, settings: WandB, record: Record) -> Self:
        """Read a run's files.

        Raises:
            UserError: if they cannot be read.
        """
        summary = record.summary()
        rows = record.rows()
        baseline = find_baseline(record)
        if baseline is not None:
            rows = add_points(rows, record.probes(), summary, baseline)
        started = datetime.fromisoformat(record.manifest().get("created", datetime.now().isoformat()))
        return cls(settings, read_info(record), summary, rows=rows, started=started, baseline=baseline)

    @property
    def id(self) -> str:
        """The id of the run on W&B."""
        return self.settings.run_id(self.info.id)


def revise(revisions: Sequence[Revision]) -> Iterator[str]:
    """Write runs to W&B, and yield instructions for the user.

    A run is written offline if it has not been uploaded yet, or if the server refuses it.

    Raises:
        UserError: if the runs cannot be written offline either.
    """
    online = [revision for revision in revisions if revision.settings.mode == "online"]
    online = [revision for revision in online if not unsent(revision.settings, revision.id)]  # the server has these
    baseline_folders = write_baselines(revisions)
    done: set[str] = set()  # the ids of the runs that the server has taken
    if online:
        # Stop at the first failure, so that the other runs do not wait for the server.
        with suppress(UserError, ImportError):
            _write_online(online, done, baseline_folders)
    offline = [revision for revision in revisions if revision.id not in done]
    for revision in offline:
        try:
            _write_offline(revision)
        except OSError as error:
            raise UserError(unwritable(Path(revision.settings.directory, "wandb"), error)) from error
    refused = [revision for revision in offline if revision.settings.mode == "online"]
    if not all(any(folder.glob("*.wandb.synced")) for folder in baseline_folders):  # a baseline was not uploaded
        refused += online
    if refused:
        folder = shlex.quote(os.path.relpath(Path(refused[0].settings.directory, "wandb"), typed_in()))
        yield f"the server has not taken all runs, so some are kept offline; to upload: wandb sync {folder}"


def _write_offline(revision: Revision) -> None:
    run = OfflineRun(revision.settings, revision.info, revision.started)
    is_new = not run.parts()
    run.write(revision.rows, revision.summary, exit_code_of(revision.summary))
    if is_new:
        run.mark_latest()


def write_baselines(revisions: Sequence[Revision]) -> list[Path]:
    """Write the baselines that W&B lacks, and return the folders of those that online runs have yet to upload."""
    waiting = []
    for revision in revisions:
        if revision.baseline is None:
            continue
        try:
            parts = write_baseline(revision.settings, revision.baseline, revision.started)
        except OSError as error:
            raise UserError(unwritable(Path(revision.settings.directory, "wandb"), error)) from error
        if revision.settings.mode == "online":
            waiting += parts
    return list(dict.fromkeys(waiting))


def _write_online(revisions: Sequence[Revision], done: set[str], baselines: Sequence[Path]) -> None:
    """Write revisions through one W&B service, and add their ids to `done`. Then upload the folders of baselines."""
    with wandb_runs.uploading(revisions[0].settings, "the new summaries"):
        for revision in revisions:
            earlier = folders(revision.settings, revision.id)
            run = wandb_tracker.begin_run(revision.settings, revision.info, resumes=True)
            try:
                # If the server has speedup curves against a former baseline, new points must not continue them.
                has_new_baseline = OWN_ID in revision.summary
                if not has_new_baseline or run.summary.get(COMPARED_UP_TO) is None:  # None: it has no such curves
                    wandb_tracker.send_missing_rows(run, revision.info, revision.rows, Axes(revision.info))
                wandb_tracker.replace_summary(run, revision.info, revision.summary)
            finally:
                wandb_runs.finish_run(run, exit_code_of(revision.summary))
            done.add(revision.id)
            if earlier:  # resuming has made a further folder, which lacks the curves, and `wandb leet` would open on it
                shutil.rmtree(run.settings.sync_dir, ignore_errors=True)
                mark_latest(earlier[-1])
        sync_folders(baselines)
