"""Step 6 of a run: writes its record, adds it to the index of runs, and reports it to the tracker and the user."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, override

from rich.console import Console

from hardware.real.control.signals import deferred
from harness.core.checkpoints.folder import CheckpointFolder
from harness.environment.hidden import scrubbed
from harness.errors import UserError
from harness.problems.sample_sketch import describe_samples
from harness.records import users_code
from harness.records.dependencies import WrittenFiles
from harness.records.index import RunIndex
from harness.records.manifest import RunInfo, manifest
from harness.records.metrics import Summary
from harness.records.migrations.manifests import TODAYS_WAYS
from harness.records.mixed_loss import describe_mixed_loss
from harness.records.outcome import Outcome
from harness.records.record import Record, Status
from harness.records.stream_loss import describe_stream_loss
from harness.records.tracker import reporting_errors
from harness.records.tracking import Tracker
from harness.records.tracking.wandb_baseline import BaselineTracker
from harness.runner.baselines.origin import Origin
from harness.runner.baselines.references import References
from harness.runner.evaluation.curves import Curves
from harness.runner.found_rates import SEARCHED
from harness.runner.input_files import READ_ONCE
from harness.runner.resume.earlier_run import describe_resumable
from harness.runner.resume.preparation import describe_identity
from harness.runner.resume.stored_settings import describe_first_weights
from harness.runner.resume.unfinished import describe_interrupt, raise_if_unfinished
from harness.runner.setup import Setup
from harness.runner.show_command import format_show_command
from harness.runner.users import record_users
from harness.settings.folders import shown
from harness.terminal.caveats import store_caveats_
from harness.terminal.console import Terminal
from harness.terminal.summary import show


class RunRecording:
    """The files and the tracker of one run, from its start on. Either may be absent.

    Args:
        notes: what the user was told before the run.
        resumes: whether the folder has the record of an earlier command, which is continued.
    """

    def __init__(
        self,
        setup: Setup,
        info: RunInfo,
        notes: list[str],
        directory: Path,
        resumes: bool,
        tracker: Tracker | None = None,
    ) -> None:
        self._setup = setup
        self._info = info
        self._tracker = tracker
        self._record = Record(directory) if setup.tracking.writes_files else None
        self._has_results = False  # whether `_keep` has written an outcome already
        self.curves = Curves(self._record, tracker)  # passes on the rows of the run during training
        if self._record is not None:
            self._origin = Origin(setup)
            if resumes:
                self._record.reopen(_describe_resume(self._record, setup, info, notes))
            else:
                self._record.start(_describe_start(directory, setup, info, notes))
            if resumes and CheckpointFolder(directory).latest():
                self._origin.dependencies.keep_stamps(self._record, READ_ONCE)
            if setup.settings.checkpoint.is_on:  # write them now, since a run that is killed may be resumed too
                self._origin.dependencies.write(self._record)
                self.curves.on_row = WrittenFiles(self._record).mark  # notes the data files that the run writes
            record_users(setup, self._record)

    def track_baseline(self, references: References | None) -> None:
        """Give W&B the run's sequential baseline, once the baselines are known. Users' trackers do not get it."""
        if references is None or not isinstance(self._tracker, BaselineTracker):
            return
        baseline = references.baseline
        is_full = baseline is not None and baseline.extent == "full"  # a partial baseline gives only a throughput
        self._tracker.set_baseline(baseline if is_full else None, self._setup.settings.target)

    def keep_results(self, outcome: Outcome, status: Status) -> None:
        """Write the results of a run that has trained, so that they outlast a kill while it is being compared."""
        if self._record is not None:
            with suppress(UserError):  # `finish` tries again, and reports the error
                self._keep(outcome, self._record, status)

    def finish(self, outcome: Outcome, references: References | None = None) -> None:
        """Write the outcome to the files, and then send it to the tracker. `references` has the final baselines."""
        store_caveats_(outcome.summary)
        if self._record is not None:
            self._write_files(outcome, self._record)
        if self._tracker is not None:
            try:
                self.curves.track(outcome.rows)
                self.track_baseline(references)
                outcome.report(self._tracker, self._record)
            except KeyboardInterrupt as interrupt:
                raise KeyboardInterrupt(describe_interrupt(outcome, self.curves.folder)) from interrupt

    def show_summary(self, outcome: Outcome, console: Terminal) -> Summary:
        """Print and return the summary of a run that has finished. For any other run, raise what has ended it."""
        raise_if_unfinished(outcome, self._setup, console)
        folder = self.curves.folder
        place = shown(folder) if folder else ""
        hint = self._tracker.hint if self._tracker else ""
        # The log of a sweep's job is read for its details, and a run without files cannot be shown later.
        command = format_show_command(folder) if folder and not self._setup.invocation.is_job else ""
        show(console, self._info.name, outcome.summary, place, hint, self._setup.tracking.label, command)
        return outcome.summary

    def _keep(self, outcome: Outcome, record: Record, status: Status) -> None:
        """Write an outcome. A second call skips the parts that the comparison with the baselines does not change."""
        if self._has_results:
            outcome = replace(outcome, rows=[], probes=(), weights=None, timeline=None, interleavings=())
        outcome.keep(record, status)
        self._has_results = True

    def _write_files(self, outcome: Outcome, record: Record) -> None:
        checkpoint = self._setup.settings.checkpoint
        try:
            with deferred() as interrupts:
                self._keep(outcome, record, outcome.status)
                self._origin.add(RunIndex(Path(self._setup.settings.runs_dir)), record)
                if checkpoint.is_on:  # workers may have imported more of the user's modules
                    record.amend({"code": users_code.hashes() | record.manifest()["code"]})
                if checkpoint.is_on and outcome.failure is None:
                    CheckpointFolder(record.directory).finish(checkpoint.keep)
        except UserError as error:
            with suppress(UserError):  # a full disk may still have room for the error
                record.finish(outcome.summary, "failed", str(error))
            raise
        if interrupts:
            raise KeyboardInterrupt(describe_interrupt(outcome, record.directory))


@contextmanager
def open_recording(
    setup: Setup, info: RunInfo, notes: list[str], resumes: bool, screen: Console | None = None
) -> Iterator[RunRecording]:
    """Begin the record of a command's run, with the tracker that its settings name. Errors reach the tracker too.

    Args:
        screen: a terminal that also shows the tracker's warnings, if everything else is printed to a log.
    """
    directory = setup.invocation.directory
    record = Record(directory) if setup.tracking.writes_files else None
    info = replace(info, folder=directory if record else None)
    if record and resumes:
        info = replace(info, working_git=record.manifest().get("working_git", {}))
    with _show_warnings(screen), setup.tracking.open(info) as tracker, reporting_errors(tracker, record, info.id):
        yield RunRecording(setup, info, notes, directory, resumes, tracker)


@contextmanager
def _show_warnings(screen: Console | None) -> Iterator[None]:
    """Print the warnings of trackers on a terminal too, so that a sweep never waits for a server in silence."""
    logger = logging.getLogger("harness.records")
    handlers = [] if screen is None else [_ScreenHandler(screen), logging.StreamHandler()]
    for handler in handlers:
        logger.addHandler(handler)
    try:
        yield
    finally:
        for handler in handlers:
            logger.removeHandler(handler)


class _ScreenHandler(logging.Handler):
    def __init__(self, screen: Console) -> None:
        super().__init__(logging.WARNING)
        self._screen = screen

    @override
    def emit(self, record: logging.LogRecord) -> None:
        self._screen.print(scrubbed(record.getMessage()), markup=False, highlight=False, soft_wrap=True)


def _describe_start(directory: Path, setup: Setup, info: RunInfo, notes: list[str]) -> dict[str, Any]:
    """Return the manifest of a new run."""
    entries = manifest(info, notes) | describe_mixed_loss(setup.problem) | describe_samples(setup.problem)
    entries |= describe_stream_loss(setup.problem)
    if setup.settings.checkpoint.is_on:
        entries |= describe_resumable(setup, info.config, directory) | TODAYS_WAYS
        entries |= {"num_samples": setup.problem.num_samples, "step_samples": setup.update_samples}
    if setup.found_rates is not None:
        entries[SEARCHED] = vars(setup.found_rates)
    return entries | describe_first_weights(setup) | setup.scaling.describe()


def _describe_resume(record: Record, setup: Setup, info: RunInfo, notes: list[str]) -> dict[str, Any]:
    """Return the manifest entries that a resume replaces. The earlier settings stay in the notices."""
    earlier = record.manifest()
    entries = describe_resumable(setup, info.config, record.directory, earlier.get("code"))
    entries |= describe_identity(info, setup, earlier) | setup.scaling.describe()
    notices = list(dict.fromkeys([*earlier["notices"], *map(scrubbed, notes)]))
    return entries | {"config": info.config, "defaults": info.defaults, "notices": notices}
