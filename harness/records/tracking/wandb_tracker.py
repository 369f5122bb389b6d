"""Reports one run through the service of Weights & Biases: online, or offline with the charts of its GPUs.

No row is lost, and training never waits for the server. If the server or the service fails at any time, the whole run
is written offline at its end, and `hint` has the `wandb sync` command that uploads it later.
"""

import logging
import shutil
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any, override

from harness.core.user_logs.logged import copy_logged_files
from harness.errors import UserError
from harness.records.manifest import RunInfo
from harness.records.metrics import Row, Summary
from harness.records.tracker import Tracker
from harness.records.tracking import wandb_runs
from harness.records.tracking.wandb_content import (
    COMPARED_UP_TO,
    POSITION,
    Axes,
    find_compared_up_to,
    is_on_gpus,
    list_late_points,
    logged_row,
    logged_summary,
    metric_definitions,
    run_fields,
    running_summary,
)
from harness.records.tracking.wandb_offline import OfflineRun, folders
from harness.records.tracking.wandb_runs import contained, reason
from harness.records.tracking.wandb_sync import sync_folders
lazy from harness.records.tracking import WandB

logger = logging.getLogger(__name__)

START_WAIT_S = 3.0  # most starts finish within this wait, and so do not compete with training for cores
HELD_BACK_S = 10.0  # a shorter real run sends its speedups at its end, when the speed of its baseline is known
BASELINE_WAIT_S = 30.0  # a baseline's upload is given up after this time, and never goes on during training


def begin_run(settings: WandB, info: RunInfo, resumes: bool) -> Any:
    """Begin a run on W&B, or a further part of a resumed one, and set its name, config and chart axes."""
    fields = run_fields(settings, info)
    resume = "allow" if resumes else None
    run = wandb_runs.begin(settings, on_gpus=is_on_gpus(info), git=info.working_git, resume=resume, **fields)
    # A W&B sweep's parameter `algorithm: ddp` replaces our entry `algorithm`, which then goes to `algorithm_settings`.
    groups = {key: value for key, value in fields["config"].items() if isinstance(value, Mapping)}
    hidden = {f"{key}_settings": value for key, value in groups.items() if run.config.get(key) != value}
    if hidden and run.sweep_id:
        run.config.update(hidden, allow_val_change=True)
    for definition in metric_definitions(info):
        run.define_metric(**definition)
    return run


def send_rows(run: Any, info: RunInfo, rows: Sequence[Row], axes: Axes) -> None:
    """Log rows, thinned to what W&B can draw, with the pictures that the user's metrics have logged."""
    for row in wandb_runs.thin(rows, wandb_runs.MAX_ROWS):
        for name in copy_logged_files(info.folder, row.get(POSITION), Path(run.dir)):
            run.save(Path(run.dir, name), base_path=run.dir, policy="now", glob=False)
        logged = logged_row(info, row)
        for definition in axes.define_new(logged):
            run.define_metric(**definition)
        run.log(logged)


def send_missing_rows(run: Any, info: RunInfo, rows: Sequence[Row], axes: Axes) -> None:
    """Log the rows that come after the last one that the server has, and the points that its rows lack."""
    uploaded = run.summary.get(POSITION, -1)
    send_missing_points(run, [row for row in rows if row[POSITION] <= uploaded])
    send_rows(run, info, [row for row in rows if row[POSITION] > uploaded], axes)


def send_missing_points(run: Any, rows: Sequence[Row]) -> None:
    """Append the points against the baseline that the server lacks, since rows were sent before it was known."""
    for points in wandb_runs.thin(list_late_points(rows, run.summary.get(COMPARED_UP_TO, -1)), wandb_runs.MAX_ROWS):
        run.log(points)


def replace_summary(run: Any, info: RunInfo, summary: Mapping[str, Any]) -> None:
    """Set a run's summary, and delete the other keys: W&B keeps those of the last row and of earlier attempts."""
    new = logged_summary(info, summary)
    for key in set(run.summary.keys()) - {*new, POSITION}:
        if not key.startswith("_"):
            del run.summary[key]
    run.summary.update(new)


class RunTracker(Tracker):
    """Tracks a run on W&B. An error of W&B gives one warning, and never fails the run.

    `start` begins the W&B run in a thread. Rows are only collected until that thread has set `_run`, and it then sends
    them. `finish` waits for the thread, sends the summary, and writes the run offline unless the server has it all.
    """

    def __init__(self, settings: WandB) -> None:
        self._settings = settings
        self._run: Any = None  # W&B's run, from the time that it has begun until `finish`
        self._starter: threading.Thread | None = None
        self._info: RunInfo | None = None  # the run's identity, from `start` until `finish`
        self._started = datetime.now()
        self._recorded_rows: Sequence[Row] = ()  # rows from before the run was resumed
        self._logged_rows: list[Row] = []  # the rows that `log` has got
        self._final_rows: Sequence[Row] = ()  # the whole history, as `replace_rows` has got it
        self._compared_up_to = -1  # the position up to which the points of the speedup curves have been sent
        self._lock = threading.Lock()  # shared with the starting thread
        self._has_begun = False  # unlike `_run`, this outlasts `finish`
        self._has_failed = False
        self._hint = ""

    @property
    @override
    def hint(self) -> str:
        return self._hint

    def start(self, info: RunInfo) -> None:
        """Begin the W&B run, or resume the one with the same id. A slow start continues in the background.

        Raises:
            UserError: if W&B would have to ask the user for a key.
        """
        self._info = info
        self._axes = Axes(info)
        with self._warn_on_error("start"), contained(self._settings.mode):
            wandb_runs.start_service(self._settings)
            self._starter = threading.Thread(target=self._start, args=(info,), name="W&B start", daemon=True)
            self._starter.start()
            self._starter.join(START_WAIT_S if self._settings.mode == "online" else None)

    def upload_baseline(self, parts: Sequence[Path]) -> None:
        """Upload the folders of the run's baseline, unless the server has yet to accept the run itself."""
        if not self._has_begun or self._has_failed:
            return
        try:
            with contained(self._settings.mode):
                sync_folders(parts, BASELINE_WAIT_S)
        except (RuntimeError, OSError) as error:
            logger.warning("W&B did not take the baseline, which is kept offline: %s", reason(error))

    @override
    def log(self, rows: Sequence[Row]) -> None:
        with self._lock:
            self._logged_rows += rows
            if self._run is not None and self._info is not None:
                with self._warn_on_error("log"):
                    send_rows(self._run, self._info, rows, self._axes)

    @override
    def catch_up(self, rows: Sequence[Row]) -> None:
        with self._lock:
            self._recorded_rows = rows
            if self._run is not None and self._info is not None:
                with self._warn_on_error("log"):
                    send_missing_rows(self._run, self._info, rows, self._axes)

    @override
    def replace_rows(self, rows: Sequence[Row]) -> None:
        with self._lock:
            self._final_rows = rows
            if self._run is None or self._info is None or not rows:
                return
            is_baseline_speed_settled = self._info.kind != "real" or rows[-1].get("time/run_s", 0) >= HELD_BACK_S
            if is_baseline_speed_settled:
                with self._warn_on_error("log"):
                    send_rows(self._run, self._info, list_late_points(rows, self._compared_up_to), self._axes)
                self._compared_up_to = max(self._compared_up_to, find_compared_up_to(rows))

    @override
    def finish(self, summary: Summary, exit_code: int, tags: Sequence[str] = ()) -> None:
        info, self._info = self._info, None  # so that a second call does nothing
        if info is None:
            return
        try:
            if self._starter is not None:
                self._starter.join()
        except KeyboardInterrupt:
            self._has_failed = True
            self._settle_offline(info, None, summary, exit_code, tags)
            logger.warning("W&B was not waited for, the run is kept offline: %s", self._hint)
            raise
        run, self._run = self._run, None
        with self._warn_on_error("finish"), contained(self._settings.mode):
            if run is None:
                wandb_runs.end_service()
            else:
                with wandb_runs.finishing(run, exit_code):
                    all_tags = (*(run.tags or ()), *run_fields(self._settings, info, tags)["tags"])
                    run.tags = tuple(dict.fromkeys(all_tags))
                    send_missing_points(run, self._final_rows)
                    replace_summary(run, info, summary)
        try:
            self._settle_offline(info, run, summary, exit_code, tags)
        except OSError as error:
            logger.warning("W&B's offline run could not be written: %s", error)

    def _settle_offline(self, info: RunInfo, run: Any, summary: Summary, exit_code: int, tags: Sequence[str]) -> None:
        """Write the run offline. If the server has it all, delete the offline copy, whose upload would replace it."""
        offline = OfflineRun(self._settings, info, self._started)
        is_online = self._settings.mode == "online"
        was_sent = is_online and not self._has_failed
        # An offline copy holds an earlier command's rows, which the server has only if `catch_up` has received them.
        if was_sent and (self._recorded_rows or not offline.parts()):
            for folder in offline.parts():
                shutil.rmtree(folder)
            return
        rows = self._final_rows or [*self._recorded_rows, *self._logged_rows]
        absorbed = [] if is_online or run is None else [Path(run.settings.sync_dir)]  # the service's offline folder
        offline.write(rows, summary, exit_code, tags, absorbed)
        offline.mark_latest()
        self._hint = offline.hint

    def _start(self, info: RunInfo) -> None:
        try:
            # Only the server knows whether it has the run, since `wandb clean` deletes the folders.
            resumes = self._settings.mode == "online" or bool(folders(self._settings, self._settings.run_id(info.id)))
            run = begin_run(self._settings, info, resumes)
        except Exception as error:  # wandb's errors have no common base class
            self._warn("start", error)
            return
        with self._lock, self._warn_on_error("log"):
            self._run = run
            self._has_begun = True
            self._hint = wandb_runs.how_to_look(self._settings, run)
            self._compared_up_to = run.summary.get(COMPARED_UP_TO, -1)
            replace_summary(run, info, running_summary(info))
            send_missing_rows(run, info, self._recorded_rows, self._axes)
            send_rows(run, info, self._logged_rows, self._axes)

    @contextmanager
    def _warn_on_error(self, action: str) -> Iterator[None]:
        try:
            yield
        except UserError:
            raise
        except Exception as error:  # wandb's errors have no common base class, and none should fail the run
            self._warn(action, error)

    def _warn(self, action: str, error: Exception) -> None:
        if not self._has_failed:
            logger.warning("W&B could not %s, the run is kept offline: %s", action, reason(error))
        self._has_failed = True
