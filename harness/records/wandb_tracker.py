"""Reports one run to Weights & Biases during training. No row is lost, and training never waits for the server.

    the server                            the tracker
    does not answer at the start          keeps the rows, and writes them as an offline run at the end
    stops answering during the run        lets W&B's service write the rows to its file, and stops waiting at the end

In both cases `hint` is the `wandb sync` command that uploads the run later.
"""

import logging
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from typing_extensions import override

from harness.errors import UserError
from harness.records import wandb_runs
from harness.records.canonical import plain
from harness.records.manifest import RunInfo
from harness.records.metrics import Row, Summary
from harness.records.tracker import Tracker
from harness.records.wandb_runs import BY_TIME, CURVES, OVER_EPOCHS, contained, reason

if TYPE_CHECKING:
    from harness.records.tracking import WandB

logger = logging.getLogger(__name__)

START_WAIT_S = 3.0  # most starts finish within this wait, and so do not compete with training for cores


def begin_run(settings: "WandB", info: RunInfo, resumes: bool) -> Any:
    """Begin a run on W&B, or a further part of a resumed one, and set its name, config and chart axes."""
    config = plain(info.config) | {"pair_id": info.pair_id}
    run = wandb_runs.begin(
        settings,
        on_gpus=_is_on_gpus(info),
        id=settings.run_id(info.id),
        resume="allow" if resumes else None,
        name=settings.name or info.name,
        notes=settings.notes,
        group=settings.group or info.group,
        job_type=info.kind,
        tags=list(dict.fromkeys([*info.tags, *settings.tags])),
        config=config,
    )
    # A W&B sweep agent's parameters replace ours, so `algorithm: ddp` would hide the algorithm's settings.
    groups = {key: value for key, value in config.items() if isinstance(value, Mapping)}
    if hidden := {f"{key}_settings": value for key, value in groups.items() if isinstance(run.config.get(key), str)}:
        run.config.update(hidden, allow_val_change=True)
    for keys in OVER_EPOCHS:
        run.define_metric(keys, step_metric="progress/update" if "script" in config else "progress/epoch")
    run.define_metric(f"{BY_TIME}*", step_metric="time/run_s", summary="none")
    run.summary.update({"pair_id": info.pair_id})
    return run


def _is_on_gpus(info: RunInfo) -> bool:
    """Return whether a run computes on real GPUs. With hardware=torchrun, gloo means CPUs."""
    hardware = info.config.get("hardware") or {}
    has_gpus = hardware.get("backend") == "nccl" or str(hardware.get("_target_")).endswith(".Gpus")
    return info.kind == "real" and has_gpus


class RunTracker(Tracker):
    """Tracks a run on W&B. An error of W&B gives one warning, and never fails the run."""

    def __init__(self, settings: "WandB") -> None:
        self._settings = settings
        self._run: Any = None
        self._starter: threading.Thread | None = None
        self._early_rows: list[Row] = []  # rows from before W&B's run has begun
        self._recorded_rows: Sequence[Row] = ()  # rows from before the run was resumed
        self._refused: RunInfo | None = None  # the run's identity, if the server has not accepted it
        self._lock = threading.Lock()
        self._has_warned = self._is_resumed = False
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
        self._is_resumed = bool(wandb_runs.folders(self._settings, self._settings.run_id(info.id)))
        with self._guarded("start"), contained(self._settings.mode):
            wandb_runs.start_service(self._settings)
            self._starter = threading.Thread(target=self._start, args=(info,), name="W&B start", daemon=True)
            self._starter.start()
            self._starter.join(START_WAIT_S if self._settings.mode == "online" else None)

    @override
    def log(self, rows: Sequence[Row]) -> None:
        with self._lock:
            if self._run is None:
                self._early_rows += rows
            else:
                self._send(rows)

    @override
    def catch_up(self, rows: Sequence[Row]) -> None:
        with self._lock:
            self._recorded_rows = rows
            if self._run is not None:
                self._send_missing()

    @override
    def finish(self, summary: Summary, exit_code: int, tags: Sequence[str] = ()) -> None:
        starter, self._starter = self._starter, None
        if starter is None:
            return
        starter.join()
        if self._refused is not None:
            self._start_offline(self._refused)
        run, self._run = self._run, None
        with self._guarded("finish"), contained(self._settings.mode):
            if run is None:
                wandb_runs.end_service()
                return
            hint, self._hint = self._hint, f"to upload: {wandb_runs.sync_command(self._settings, run)}"
            with wandb_runs.finishing(run, exit_code):
                run.tags = tuple(dict.fromkeys((*(run.tags or ()), *tags)))
                run.summary.update(plain(summary))
            self._hint = hint

    def _start(self, info: RunInfo) -> None:
        try:
            run = begin_run(self._settings, info, self._is_resumed)
        except Exception as error:  # wandb's errors have no common base class
            self._refused = info if self._settings.mode == "online" else None
            what = "is kept offline" if self._refused else "goes on without it"
            self._warn(f"W&B could not start, the run {what}: {reason(error)}")
            return
        with self._lock:
            self._run, self._hint = run, wandb_runs.how_to_look(self._settings, run)
            self._send_missing()
            self._send(self._early_rows)

    def _start_offline(self, info: RunInfo) -> None:
        """Start again offline with a new service, since the old one keeps the run's id. This uses CPU time."""
        self._settings = replace(self._settings, mode="offline")
        with self._guarded("start"), contained("offline"):
            wandb_runs.end_service()
            self._start(info)

    def _send_missing(self) -> None:
        """Send the recorded rows that a killed run had not uploaded, unless `wandb sync` will upload them."""
        if self._recorded_rows and self._settings.mode == "online":
            with self._guarded("log"):
                if not wandb_runs.unsent(self._settings, self._run.id):
                    uploaded = self._run.summary.get("progress/sample", -1)  # the server's last row
                    self._send([row for row in self._recorded_rows if row["progress/sample"] > uploaded])

    def _send(self, rows: Sequence[Row]) -> None:
        with self._guarded("log"):
            for row in wandb_runs.thin(rows, wandb_runs.MAX_ROWS):
                curves = {f"{BY_TIME}{key}": value for key, value in row.items() if key.startswith(CURVES)}
                self._run.log(plain(row | curves))

    @contextmanager
    def _guarded(self, what: str) -> Iterator[None]:
        try:
            yield
        except UserError:
            raise
        except Exception as error:  # wandb's errors have no common base class, and none should fail the run
            follows = "so that it may lack the last rows" if what == "finish" else "the run goes on without it"
            self._warn(f"W&B could not {what}, {follows}: {reason(error)}")

    def _warn(self, sentence: str) -> None:
        if not self._has_warned:
            logger.warning("%s", sentence)
        self._has_warned = True
