"""Gives Weights & Biases a run's baseline: as a run of its own, and as the two curves of `speedup_curves.py`.

A baseline's run is always written offline, and `wandb sync` uploads it if W&B is online. The service is not used for
it, since under `wandb agent` the service gives every run the trial's id and sweep.
"""

import logging
import os
import shlex
from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import fields, replace
from datetime import datetime, timedelta
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, override

from harness.environment.claims import claim
from harness.environment.working_directory import typed_in
from harness.errors import UserError
from harness.records.baselines import BaselineReader, Reference
from harness.records.manifest import RunInfo
from harness.records.metrics import Row, Summary
from harness.records.record import Record, StoredRun
from harness.records.speedup import Speedup
from harness.records.time_scale import ID, RECORD_AGE, find_median_factor, scale_rows
from harness.records.tracker import Tracker
from harness.records.tracking.wandb_content import BASELINE_JOB, COMPARED_UP_TO, POSITION, running_summary
from harness.records.tracking.wandb_offline import (
    OfflineRun,
    folders,
    is_baseline,
    is_in_project,
    name_folder,
    read_start,
    unsent,
)
from harness.target import Target, in_order
lazy from harness.records.tracking import WandB

logger = logging.getLogger(__name__)

UPLOAD = "; to upload: wandb sync "  # in a tracker's hint, the folders to upload follow this text
SECOND = timedelta(seconds=1)
REFIT_GROWTH = 1.05  # a running run is fitted again once its samples have grown by this factor


def read_info(record: Record) -> RunInfo:
    """Return the identity of a recorded run.

    Raises:
        UserError: if its manifest cannot be read.
    """
    return _identify_run(record.manifest(), record.directory)


def _identify_run(manifest: Mapping[str, Any], folder: Path | None) -> RunInfo:
    entries = {"group": None, "working_git": {}, **manifest}
    stored = {field.name: entries[field.name] for field in fields(RunInfo) if field.name in entries}
    return RunInfo(clock_kind=manifest["clock"], folder=folder, **stored)


def find_baseline(record: Record) -> Reference | None:
    """Return the baseline that a run's summary names; None if it is partial or gone, or is the run itself.

    Raises:
        UserError: if the files of either cannot be read.
    """
    summary = record.summary()
    baseline_id = summary.get(ID)
    if not baseline_id or baseline_id == summary.get("run/id") or "speedup/baseline_extent" in summary:
        return None
    run = StoredRun(record.directory, record.manifest(), summary)
    baseline = BaselineReader([run]).find(run, baseline_id)
    return baseline if baseline and baseline.rows else None


def add_points(rows: Sequence[Row], probes: Sequence[Row], summary: Summary, baseline: Reference | None) -> list[Row]:
    """Return a run's rows with the values of the two curves added."""
    evaluations = scale_rows(in_order(rows, probes), find_median_factor(summary))
    points = Speedup(Reference(evaluations, summary), baseline or Reference([], {})).list_points()
    extended = []
    for row in rows:
        epoch = row.get("progress/epoch", 0)
        place = bisect_left(points, epoch, key=lambda point: point.last_epoch)
        if place < len(points) and points[place].first_epoch <= epoch:
            extended.append(row | points[place].values | {COMPARED_UP_TO: row[POSITION]})
        else:
            extended.append(row)
    return extended


def write_baseline(settings: WandB, baseline: Reference, before: datetime) -> list[Path]:
    """Write a baseline as an offline run, unless the server has it. Return its folders that wait for their upload.

    Args:
        settings: the W&B settings of a run that has this baseline.
        before: when that run began. The baseline's folder gets an earlier time, since `wandb leet` opens the newest.

    Raises:
        OSError: if the folder cannot be written.
    """
    settings = replace(settings, id=None, name=None, notes=None, group=None, tags=[])
    info = replace(_identify_run(baseline.manifest, None), kind=BASELINE_JOB, group=None)
    summary = {key: value for key, value in baseline.summary.items() if key != RECORD_AGE}
    with claim(f"W&B run {info.id}"):
        if not any(is_in_project(settings, folder, info.id) for folder in folders(settings, info.id)):
            _write_folder(settings, info, Reference(baseline.rows, summary), before.astimezone() - SECOND)
        elif baseline.factor != 1 and any(is_baseline(folder, info.id) for folder in unsent(settings, info.id)):
            OfflineRun(settings, info, before).write(baseline.rows, summary, exit_code=0)  # with the new times
    return [folder for folder in unsent(settings, info.id) if is_in_project(settings, folder, info.id)]


def _write_folder(settings: WandB, info: RunInfo, baseline: Reference, started: datetime) -> None:
    """Write the folder under another name first, so that nobody finds a part of it."""
    home = Path(settings.directory, "wandb").absolute()
    home.mkdir(parents=True, exist_ok=True)
    while (home / name_folder(started, info.id)).exists():  # another project has the same baseline
        started -= SECOND
    with TemporaryDirectory(prefix=".", dir=home) as aside:
        draft = OfflineRun(replace(settings, directory=aside), info, started)
        draft.write(baseline.rows, baseline.summary, exit_code=0)
        (folder,) = draft.parts()
        folder.rename(home / folder.name)


class BaselineTracker(Tracker):
    """Adds a run's baseline to what one of W&B's trackers reports. A failure gives a warning, and never fails the run.

    A run calls `set_baseline`, then `log` and `extend_curves` as it trains, then `set_baseline` again and `finish`.

    Args:
        upload: uploads a baseline's folders if the server can be reached; None if W&B is offline.
    """

    def __init__(
        self,
        tracker: Tracker,
        settings: WandB,
        info: RunInfo,
        started: datetime,
        upload: Callable[[Sequence[Path]], None] | None = None,
    ) -> None:
        self._tracker = tracker
        self._settings = settings
        self._info = info
        self._started = started
        self._upload = upload
        self._target = Target(None)
        self._rows: list[Row] = []  # the run's own rows so far
        self._fitted_up_to = 0  # the run's samples at the last fit of the curves
        self._has_ended = False
        self._baseline: Reference | None = None
        self._baseline_folders: list[Path] = []  # those that were not uploaded when the baseline was written

    @property
    @override
    def hint(self) -> str:
        hint = self._tracker.hint
        waiting = [os.path.relpath(folder, typed_in()) for folder in self._list_waiting()]
        if not hint or not waiting:
            return hint
        return f"{hint}{' ' if UPLOAD in hint else UPLOAD}{shlex.join(waiting)}"

    def set_baseline(self, baseline: Reference | None, target: Target) -> None:
        """Compare the run with a full baseline, or with none. Call this before the first row, or after the last."""
        self._baseline = baseline
        self._target = target
        if not self._rows:  # otherwise `finish` does this
            self._write_baseline()
            self._upload_waiting()

    @override
    def log(self, rows: Sequence[Row]) -> None:
        self._rows += rows
        self._tracker.log(rows)

    def extend_curves(self) -> None:
        """Report the points that later rows cannot move. Call this when the run's folder has its probes so far."""
        if self._baseline and self._rows and self._rows[-1][POSITION] > REFIT_GROWTH * self._fitted_up_to:
            self._fitted_up_to = self._rows[-1][POSITION]
            self._send_points(running_summary(self._info))

    @override
    def catch_up(self, rows: Sequence[Row]) -> None:
        self._rows = list(rows)
        self._tracker.catch_up(rows)

    @override
    def replace_rows(self, rows: Sequence[Row]) -> None:
        self._rows = list(rows)

    @override
    def finish(self, summary: Summary, exit_code: int, tags: Sequence[str] = ()) -> None:
        if self._has_ended:
            return
        self._has_ended = True
        try:
            self._send_points(summary)
        finally:
            self._tracker.finish(summary, exit_code, tags)
        self._write_baseline()
        self._upload_waiting()  # the server may have accepted the run only now

    def _send_points(self, summary: Summary) -> None:
        probes: list[Row] = []
        if self._info.folder:
            with suppress(UserError):
                probes = Record(self._info.folder).probes()
        summary = summary | self._target.summary([])  # this adds the target's metric
        self._tracker.replace_rows(add_points(self._rows, probes, summary, self._baseline))

    def _write_baseline(self) -> None:
        self._baseline_folders = []
        if self._baseline is None or not self._baseline.manifest:
            return
        earlier = folders(self._settings, self._settings.run_id(self._info.id))  # a resumed run began earlier
        began = read_start(earlier[0]) if earlier else self._started
        try:
            self._baseline_folders = write_baseline(self._settings, self._baseline, began)
        except (OSError, UserError, KeyError) as error:
            logger.warning("W&B does not get the baseline's curve: %s", error)

    def _upload_waiting(self) -> None:
        if self._upload is not None and self._baseline_folders:
            with claim(f"upload {self._baseline_folders[0].name}"):  # a job beside this one may be uploading it
                self._upload(self._list_waiting())

    def _list_waiting(self) -> list[Path]:
        return [folder for folder in self._baseline_folders if not any(folder.glob("*.wandb.synced"))]
