"""Writes offline runs of Weights & Biases, without W&B's library or its service.

A run has one folder, whose file has all its rows and its summary. The file is replaced whenever the run ends or is
changed, and then counts as not uploaded. `wandb sync` sends it from its first row again, under the same id.
"""

import glob
import logging
import os
import shlex
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any, override

from harness.core.user_logs.logged import copy_logged_files
from harness.environment.working_directory import typed_in
from harness.records.manifest import RunInfo
from harness.records.metrics import Row, Summary
from harness.records.tracker import Tracker
from harness.records.tracking import wandb_log
from harness.records.tracking.wandb_content import (
    BASELINE_JOB,
    COMPARED_UP_TO,
    POSITION,
    Axes,
    find_compared_up_to,
    list_late_points,
    logged_row,
    logged_summary,
    metric_definitions,
    run_fields,
    running_summary,
)
lazy from harness.records.tracking import WandB

logger = logging.getLogger(__name__)

PREFIX = "offline-run-"
LATEST = "latest-run"
TIME_FORMAT = "%Y%m%d_%H%M%S"
HEAD_BYTES = 2**18  # this much of a file holds its first record, which has the config
OF_SERVICE = {wandb_log.STATS, wandb_log.ENVIRONMENT}  # the records of the system's charts, which only W&B can make


def folders(settings: WandB, run_id: str) -> list[Path]:
    """Return the folders that hold a run: the offline one, and one for each time that it was begun online.

    A baseline has a folder for each project whose runs use it, and those of other projects are left out.
    """
    name = glob.escape(run_id)
    holding = []
    for file in Path(settings.directory, "wandb").glob(f"*run-*-{name}*/run-{name}.wandb"):
        if not is_baseline(file.parent, run_id) or is_in_project(settings, file.parent, run_id):
            holding.append(file.parent)
    return sorted(holding)


def is_baseline(folder: Path, run_id: str) -> bool:
    """Return whether the run in a folder was written as the baseline of other runs."""
    return _read_run(folder, run_id).get("job_type") == BASELINE_JOB


def is_in_project(settings: WandB, folder: Path, run_id: str) -> bool:
    """Return whether the run in a folder belongs to the project of these settings, as far as its file tells."""
    run = _read_run(folder, run_id)
    has_other_entity = bool(settings.entity and run.get("entity")) and run["entity"] != settings.entity
    return run.get("project", settings.project) == settings.project and not has_other_entity


def read_name(folder: Path, run_id: str) -> str:
    """Return the name of the run in a folder, or its id if the file has none."""
    return _read_run(folder, run_id).get("name") or run_id


def _read_run(folder: Path, run_id: str) -> dict[str, str]:
    try:
        with (folder / f"run-{run_id}.wandb").open("rb") as file:
            return wandb_log.read_run(file.read(HEAD_BYTES))
    except OSError:
        return {}


def name_folder(started: datetime, run_id: str) -> str:
    """Return the name of an offline run's folder. `wandb leet` opens on the folder with the latest time."""
    return f"{PREFIX}{started:{TIME_FORMAT}}-{run_id}"


def read_start(folder: Path) -> datetime:
    """Return the local time in the name of a run's folder."""
    return datetime.strptime(folder.name.partition("run-")[2].partition("-")[0], TIME_FORMAT)


def list_offline(settings: WandB, run_id: str) -> list[Path]:
    """Return the offline folders of a run."""
    return [folder for folder in folders(settings, run_id) if folder.name.startswith(PREFIX)]


def unsent(settings: WandB, run_id: str) -> list[Path]:
    """Return the folders of an offline run that have not been uploaded to any server."""
    return [folder for folder in list_offline(settings, run_id) if not (folder / f"run-{run_id}.wandb.synced").exists()]


def describe_offline(settings: WandB, parts: Sequence[Path]) -> str:
    """Return the commands that show and upload an offline run, with paths that work where the user has typed."""
    home = Path(settings.directory, "wandb")
    everything = str(home) if home.is_absolute() else os.path.relpath(home, typed_in())
    paths = [os.path.relpath(part, typed_in()) for part in parts]
    return f"wandb leet {shlex.quote(everything)}; to upload: wandb sync {shlex.join(paths)}"


def mark_latest(folder: Path) -> None:
    """Point the link `latest-run`, which W&B's commands follow, to a run's folder if the file system has links."""
    link = folder.with_name(LATEST)
    with suppress(OSError):
        link.unlink(missing_ok=True)
        link.symlink_to(folder.name)


class OfflineRun:
    """The offline copy of a run. Its methods raise OSError if the disk refuses them.

    Args:
        started: when the run began, unless it has an offline folder already.
    """

    def __init__(self, settings: WandB, info: RunInfo, started: datetime) -> None:
        self._settings = settings
        self._info = info
        self._id = settings.run_id(info.id)
        self._folder = next(iter(self.parts()), None) or self._choose_new_folder(started.astimezone())
        self._file = self._folder / f"run-{self._id}.wandb"
        self._started_s = int(read_start(self._folder).timestamp())
        self._axes = Axes(info)
        self._num_rows = 0

    @property
    def hint(self) -> str:
        """The commands that show and upload the run."""
        return describe_offline(self._settings, unsent(self._settings, self._id) or [self._folder])

    def parts(self) -> list[Path]:
        """Return the run's offline folders. W&B's service makes a further one each time that it begins the run.

        Several runs may have been given the same `tracking.id`. Each has its own folder, and continues the one before.
        """
        parts = [folder.absolute() for folder in list_offline(self._settings, self._id)]
        return [folder for folder in parts if not self._settings.id or self._locate_marker(folder).exists()]

    def write(
        self,
        rows: Sequence[Row],
        summary: Mapping[str, Any],
        exit_code: int | None,
        tags: Sequence[str] = (),
        absorbed: Sequence[Path] = (),
    ) -> None:
        """Replace all that the offline folders hold of the run, except the system's charts, by one file.

        Args:
            rows: all rows of the run. Without any, the rows that were written before stay.
            exit_code: None for a run that goes on.
            absorbed: further folders in which W&B's service has written the run. They are merged, and then deleted.
        """
        parts = list(dict.fromkeys(folder.absolute() for folder in (*self.parts(), *absorbed)))
        self._axes = Axes(self._info)
        records = [*self._encode_beginning(parts, tags), *self._encode_rows(rows, first_step=0)]
        kept_kinds = OF_SERVICE if rows else OF_SERVICE | {wandb_log.HISTORY, wandb_log.FILES}
        old_records = self._read_old_records(parts, kept_kinds)
        has_environment = any(wandb_log.ENVIRONMENT in wandb_log.field_numbers(record) for record in old_records)
        if self._info.working_git and not has_environment:
            old_records.append(wandb_log.encode_environment(self._info.working_git))
        records += old_records
        runtime_s = int(rows[-1].get("time/wall_s", 0)) if rows else 0
        extra = {"_runtime": runtime_s, "_wandb": {"runtime": runtime_s}} | ({"_step": len(rows) - 1} if rows else {})
        if (position := find_compared_up_to(rows)) >= 0:
            extra[COMPARED_UP_TO] = position
        records.append(wandb_log.encode_summary(logged_summary(self._info, summary) | extra))
        if exit_code is not None:
            records.append(wandb_log.encode_exit(exit_code, runtime_s))
        self._replace(wandb_log.HEADER + wandb_log.frame_records(records, len(wandb_log.HEADER)))
        self._num_rows = len(rows)
        for folder in parts:
            if folder != self._folder:
                shutil.rmtree(folder)

    def append_rows(self, rows: Sequence[Row]) -> None:
        """Add rows to the file that `write` has begun."""
        self._append(self._encode_rows(rows, self._num_rows))
        self._num_rows += len(rows)

    def append_exit(self, summary: Summary, exit_code: int) -> None:
        """End the file that `write` has begun. A `wandb leet` that has it open sees this, but not a replaced file."""
        summary_record = wandb_log.encode_summary(logged_summary(self._info, summary))
        self._append([summary_record, wandb_log.encode_exit(exit_code, 0)])

    def mark_latest(self) -> None:
        """Make this the run that W&B's commands open."""
        mark_latest(self._folder)

    def _choose_new_folder(self, started: datetime) -> Path:
        folder = Path(self._settings.directory, "wandb", name_folder(started, self._id)).absolute()
        is_taken = self._settings.id and os.path.exists(folder)  # by another run with the same `tracking.id`
        return self._choose_new_folder(started + timedelta(seconds=1)) if is_taken else folder

    def _locate_marker(self, folder: Path) -> Path:
        """Return the file that marks a folder as this run's, since several runs may have the same `tracking.id`."""
        return folder / f"twinclock-{self._info.id}"

    def _encode_beginning(self, parts: Sequence[Path], tags: Sequence[str]) -> list[bytes]:
        fields = run_fields(self._settings, self._info, tags)
        fields |= {"entity": self._settings.entity, "project": self._settings.project}
        others = [folder for folder in folders(self._settings, self._id) if folder.absolute() not in parts]
        resumes = bool(self._settings.id and others)  # it continues the other runs with this `tracking.id`
        run = wandb_log.encode_run(fields, self._started_s, resumes, self._info.working_git)
        return [run, *(wandb_log.encode_metric(**definition) for definition in metric_definitions(self._info))]

    def _encode_rows(self, rows: Sequence[Row], first_step: int) -> list[bytes]:
        records = []
        for step, row in enumerate(rows, first_step):
            wall_s = row.get("time/wall_s", 0)
            times = {"_runtime": wall_s, "_timestamp": self._started_s + wall_s}
            if files := copy_logged_files(self._info.folder, row.get(POSITION), self._folder / "files"):
                records.append(wandb_log.encode_files(files))
            logged = logged_row(self._info, row)
            records += [wandb_log.encode_metric(**definition) for definition in self._axes.define_new(logged)]
            records.append(wandb_log.encode_row(logged | times, step))
        return records

    def _read_old_records(self, parts: Sequence[Path], kinds: set[int]) -> list[bytes]:
        old_records = []
        for part in parts:
            records = wandb_log.read_records((part / self._file.name).read_bytes())
            old_records += [record for record in records if wandb_log.field_numbers(record) & kinds]
        return old_records

    def _replace(self, content: bytes) -> None:
        """Replace the run's file atomically if its content differs, and mark the run as not uploaded."""
        if self._file.exists() and self._file.read_bytes() == content:
            return
        (self._folder / "files").mkdir(parents=True, exist_ok=True)
        if self._settings.id:
            self._locate_marker(self._folder).touch()
        self._file.with_suffix(".wandb.synced").unlink(missing_ok=True)
        aside = self._folder / f".{os.getpid()}.part"
        try:
            aside.write_bytes(content)
            aside.replace(self._file)
        finally:
            aside.unlink(missing_ok=True)

    def _append(self, records: Sequence[bytes]) -> None:
        with self._file.open("ab") as file:
            file.write(wandb_log.frame_records(records, file.tell()))


class OfflineTracker(Tracker):
    """Tracks a run in its offline folder. An error of the disk gives one warning, and never fails the run."""

    def __init__(self, settings: WandB, info: RunInfo) -> None:
        self._run = OfflineRun(settings, info, datetime.now())
        self._info = info
        self._rows: list[Row] = []
        self._has_begun = False  # whether the file is written, so that rows can be appended
        self._has_ended = False
        self._has_failed = False  # after an error, `log` writes nothing, and `finish` tries again
        self._hint = ""

    @property
    @override
    def hint(self) -> str:
        return self._hint

    @override
    def log(self, rows: Sequence[Row]) -> None:
        self._rows += rows
        if self._has_failed:
            return
        with self._warn_on_error():
            if self._has_begun:
                self._run.append_rows(rows)
            else:
                self._begin()

    @override
    def catch_up(self, rows: Sequence[Row]) -> None:
        self._rows = list(rows)
        with self._warn_on_error():
            self._begin()

    @override
    def replace_rows(self, rows: Sequence[Row]) -> None:
        if self._has_begun and not self._has_ended:
            with self._warn_on_error():  # a `wandb leet` that has the file open does not see it replaced
                self._run.append_rows(list_late_points(rows, find_compared_up_to(self._rows)))
        self._rows = list(rows)

    @override
    def finish(self, summary: Summary, exit_code: int, tags: Sequence[str] = ()) -> None:
        if self._has_ended:
            return
        self._has_ended = True
        with self._warn_on_error():
            if self._has_begun:
                self._run.append_exit(summary, exit_code)
            self._run.write(self._rows, summary, exit_code, tags)
            self._run.mark_latest()
            self._hint = self._run.hint

    def _begin(self) -> None:
        self._run.write(self._rows, running_summary(self._info), exit_code=None)
        self._run.mark_latest()
        self._has_begun = True

    @contextmanager
    def _warn_on_error(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            if not self._has_failed:
                logger.warning("W&B's offline run could not be written, the run goes on without it: %s", error)
            self._has_failed = True
