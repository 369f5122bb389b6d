"""Decides whether a command starts, resumes or skips the run in its folder, and applies that to the run's steps."""

import json
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

from omegaconf import DictConfig, OmegaConf

from harness.calibration.in_use import restore_calibration_
from harness.environment.hidden import scrubbed
from harness.errors import Diverged, Unexpected, UserError
from harness.records.canonical import to_json
from harness.records.file_system import check_file_system
from harness.records.jobs import AUTO
from harness.records.manifest import RunInfo
from harness.records.metrics import Summary
from harness.records.own_steps import read_recorded_steps
from harness.records.record import Record, has_run
from harness.runner.build import rebuild_setup
from harness.runner.defaults.notes import join_default_notes
from harness.runner.identity import describe_run
from harness.runner.resume.earlier_run import Earlier, choose_action, identify_command, reenter_earlier_folder
from harness.runner.resume.lock import FolderInUse, lock_folder
from harness.runner.resume.preparation import describe_changed_files, keep_state_on_cpu, prepare_resume
from harness.runner.resume.stored_settings import restore_settings
from harness.runner.resume.unused_folder import delete_run_folder
from harness.runner.setup import Setup
from harness.runner.show_command import format_show_command
from harness.settings.folders import shown
from harness.settings.from_environment import recorded_config, settings_from_environment, with_types
from harness.settings.invocation import Invocation
from harness.settings.outside_hydra import as_hydra_run
from harness.terminal.console import Terminal
from harness.terminal.summary import show


class RunFolder:
    """The folder of a command's run, which may hold an earlier run.

    The calls come in this order: `restore_calibration`, `enter` once the setup is built, and `accept` once it is
    checked. If `enter` sets `has_ended`, only `show_earlier_summary` follows. Refusals go to `record_refusal`.

    Args:
        is_asked: whether the user has named this folder to continue its run.
        locks: holds the folder's lock until the run has ended.

    Attributes:
        resumes: whether the command continues the earlier run.
        has_ended: whether the earlier run has ended with the same settings, so that nothing is left to do.
        is_accepted: whether `accept` was reached, or the run has ended. Until then, an error refuses the run.
    """

    def __init__(self, config: DictConfig, is_asked: bool, console: Terminal, locks: ExitStack) -> None:
        self._config = config
        self._is_asked = is_asked
        self._console = console
        self._locks = locks
        self._is_locked = False
        self._setup: Setup | None = None
        self._notes: list[str] = []  # about the settings that a resume has restored or derived
        self._calibration: dict[str, Any] = {}  # the earlier manifest's entry; see `restore_calibration`
        self.resumes = False
        self.has_ended = False
        self.is_accepted = False

    def restore_calibration(self) -> bool:
        """Give the configuration the calibrated constants of the folder's earlier run. Return whether it has changed.

        The settings then no longer refer to a calibration, so the earlier manifest's entry is kept for the new one.
        """
        has_changed = restore_calibration_(self._config)
        if has_changed:
            self._calibration = Record(Invocation.current().directory).manifest().get("calibration", {})
        return has_changed

    def enter(self, setup: Setup) -> Setup:
        """Find and lock the folder. Return the setup to check, with the stored settings if the run is resumed."""
        config = self._config
        self._setup = setup
        self._command = identify_command(config, setup)
        is_restart = reenter_earlier_folder(self._command)
        if is_restart and self.restore_calibration():
            setup = rebuild_setup(config, setup)
        directory = setup.invocation.directory
        if self._is_asked or setup.invocation.is_job or setup.settings.checkpoint.is_on:  # others may use the folder
            self._lock(setup)
        action = choose_action(self._read_earlier(setup), self._is_asked, is_restart or config.get("resume") == AUTO)
        self.resumes = action == "resume"
        self.has_ended = self.is_accepted = action == "done"
        if self.has_ended:
            return setup
        if setup.tracking.writes_files:
            check_file_system(Path(setup.settings.runs_dir), directory)
        if self.resumes:
            setup, self._notes = restore_settings(config, setup, self._read_earlier(setup))
            return self._restore_steps(setup)
        if (number := setup.settings.checkpoint.resume_from) is not None:
            raise UserError(f"checkpoint.resume_from={number} names a checkpoint of a run: add resume=RUN_FOLDER")
        return replace(setup, calibration=self._calibration or setup.calibration)

    def show_earlier_summary(self, setup: Setup) -> Summary:
        """Print and return the summary of a run that has ended, or raise `Diverged` if it diverged."""
        earlier = self._read_earlier(setup)
        summary = earlier.summary()
        place = shown(earlier.directory)
        if summary["run/status"] == "diverged":
            raise Diverged(f"the run in {place} has diverged with these settings: {summary.get('run/error')}")
        notes = [f"the run in {place} has finished already, so nothing is trained", *earlier.notes()]
        for note in notes + describe_changed_files(earlier.list_changed_files()):
            self._console.say(f"note: {note}")
        details_command = format_show_command(earlier.directory)
        show(self._console, summary["run/name"], summary, place, "", details_command=details_command)
        return summary

    def accept(self, setup: Setup, notes: list[str]) -> tuple[Setup, RunInfo, list[str]]:
        """Give a checked run its identity, which a resumed run keeps, and print all notes. Return all three."""
        with suppress(OSError):  # the record reports a folder that cannot be written
            self._lock(setup)  # by the lock, `twinclock show` tells a running run from one that was killed
        self.is_accepted = True
        invocation = setup.invocation
        earlier = self._read_earlier(setup)
        settings = dict(earlier.config)
        info = describe_run(setup, settings, invocation.directory.parent.name if invocation.is_job else None)
        info = replace(info, calibration=self._calibration or info.calibration)
        if self.resumes:
            changed_files = earlier.list_changed_files()
            resumed, changes = prepare_resume(setup, replace(info, config=settings), earlier, changed_files)
            info = replace(resumed, config=info.config)
            setup, device_notes = keep_state_on_cpu(setup, earlier)
            notes = [*notes, *self._notes, *changes, *device_notes, *earlier.notes()]
        elif self._command.is_repeated:
            notes = [*notes, "the job has restarted, but this command has not begun a run in it: a new run begins"]
        if info.changes:  # no baseline has changed its settings in mid-run
            setup = replace(setup, settings=replace(setup.settings, baseline="none"))
        self._command.remember(invocation.directory)
        for note in join_default_notes(setup, notes):
            self._console.say(f"note: {scrubbed(note)}")
        return setup, info, notes

    def record_refusal(self, error: Exception) -> None:
        """Record why the run was refused, or delete its folder. An existing run is left untouched."""
        invocation = Invocation.current()
        config = self._config
        variables = self._setup.from_environment if self._setup else with_types(settings_from_environment(config), {})
        if isinstance(error, FolderInUse) or has_run(invocation.directory):
            return
        if isinstance(error, UserError) and not invocation.is_job:
            delete_run_folder()
        elif invocation.choices["tracking"] != "none":
            Record(invocation.directory).refuse(recorded_config(self._resolve_settings(), variables), str(error))

    def _lock(self, setup: Setup) -> None:
        if setup.tracking.writes_files and not self._is_locked:
            setup.invocation.directory.mkdir(parents=True, exist_ok=True)
            self._locks.enter_context(lock_folder(setup.invocation.directory))
            self._is_locked = True

    def _restore_steps(self, setup: Setup) -> Setup:
        """Return the setup with the step times that the run has recorded, unless `hardware.compute` has changed."""
        directory = setup.invocation.directory
        if not (steps := read_recorded_steps(directory)):
            return setup
        stored_compute = Record(directory).manifest()["config"]["hardware"]["compute"]
        now = json.loads(to_json(self._resolve_settings()["hardware"].get("compute")))
        return replace(setup, scaling=replace(setup.scaling, steps=steps)) if stored_compute == now else setup

    def _read_earlier(self, setup: Setup) -> Earlier:
        return Earlier(setup.invocation.directory, setup, self._resolve_settings())

    def _resolve_settings(self) -> dict[str, Any]:
        settings = cast(dict[str, Any], OmegaConf.to_container(self._config, resolve=True))
        return {key: value for key, value in settings.items() if key != "resume"}


@contextmanager
def open_run_folder(config: DictConfig, resumes: bool, console: Terminal) -> Iterator[RunFolder]:
    """Yield the folder of a configuration's run. An error in the block before `RunFolder.accept` refuses the run."""
    with as_hydra_run(config), ExitStack() as locks:
        folder = RunFolder(config, resumes or config.get("resume") not in (None, False, AUTO), console, locks)
        try:
            folder.restore_calibration()
            yield folder
        except Exception as error:
            if folder.is_accepted:
                raise
            folder.record_refusal(error)
            if isinstance(error, UserError):
                raise
            raise Unexpected.of(error) from error
