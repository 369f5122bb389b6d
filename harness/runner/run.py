"""Carries out one run: builds and checks it, gets its baselines, executes and records it, and prints the summary."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

from omegaconf import DictConfig, OmegaConf
from rich.console import Console

from hardware.real.signals import deferred
from harness.core.checkpoints.folder import CheckpointFolder
from harness.environment.hidden import scrubbed
from harness.errors import Diverged, TwinclockError, Unexpected, UserError, WorkerFailed
from harness.records import accuracy, users_code
from harness.records.index import RunIndex
from harness.records.jobs import AUTO, Command
from harness.records.manifest import RunInfo, manifest
from harness.records.metrics import Summary
from harness.records.outcome import Outcome
from harness.records.record import Record
from harness.records.tracker import reporting_errors
from harness.runner.baseline import Origin, References, as_long_as, confirmed, find_references
from harness.runner.calibrating import restore_calibration_
from harness.runner.check import check
from harness.runner.curves import Curves
from harness.runner.kept_baselines import KeptBaselines
from harness.runner.loader_check import data_advice
from harness.runner.lock import alone_in
from harness.runner.restarting import (
    Earlier,
    command_of,
    go_back,
    has_run,
    resumable_entries,
    what_to_do,
)
from harness.runner.resuming import identity_entries, resumed
from harness.runner.retiming import time_again
from harness.runner.run_folder import leave_nothing
from harness.runner.setup import Setup, compose, compose_again, run_info
from harness.runner.slowdown import explained
from harness.runner.stored_settings import as_it_was, first_weights_entry, keep_earlier_values_, split_as_saved
from harness.runner.timed_as import why_untimed
from harness.runner.trial import execute, failed
from harness.runner.tuned import tuned_once, tuning_entries
from harness.runner.twin_command import twin_entries
from harness.runner.unfinished import describe_interrupt, raise_if_unfinished
from harness.settings.folders import shown
from harness.settings.from_environment import recorded_config, settings_from_environment, with_types
from harness.settings.invocation import Invocation
from harness.settings.outside_hydra import as_hydra_run
from harness.terminal.console import Terminal
from harness.terminal.progress import Progress
from harness.terminal.summary import show


def run(config: DictConfig, screen: Console | None = None, resumes: bool = False) -> Summary:
    """Do one run, with its baselines, and leave its record in Hydra's output directory.

    Args:
        screen: a terminal for progress bars, if everything else is printed to a log.
        resumes: whether to continue the run in that directory, as the setting `resume` does. A run with checkpoints
            also continues if its command is repeated (docs/guides/checkpoints.md).

    Returns:
        the run's summary.

    Raises:
        TwinclockError: if the run fails; the record then has the error and the results up to it.
    """
    with as_hydra_run(config), ExitStack() as lock:
        is_asked = resumes or config.get("resume") not in (None, False, AUTO)
        with _refusals(config):
            restore_calibration_(config)
            setup = compose(config)
            command = command_of(config, setup)
        is_restart = go_back(command)
        if is_restart and restore_calibration_(config):
            setup = compose_again(config, setup)
        directory = setup.invocation.directory
        if setup.tracking.writes_files and (is_asked or setup.invocation.is_job or setup.settings.checkpoint.is_on):
            directory.mkdir(parents=True, exist_ok=True)
            lock.enter_context(alone_in(directory))
        earlier = Earlier(directory, setup, _plain(config))
        way = what_to_do(earlier, is_asked, is_restart or config.get("resume") == AUTO)
        if way == "done":
            return _shown_again(earlier)
        return _run(config, setup, screen, way == "resume", command)


@contextmanager
def _refusals(config: DictConfig, setup: Setup | None = None) -> Iterator[None]:
    """If the block refuses the run, record the reason or delete the folder. An existing run is left untouched."""
    try:
        yield
    except Exception as error:
        invocation = Invocation.current()
        read = with_types(settings_from_environment(config), {}) if setup is None else setup.from_environment
        if has_run(invocation.directory):
            pass
        elif isinstance(error, UserError) and not invocation.is_job:
            leave_nothing()
        elif invocation.choices["tracking"] != "none":
            Record(invocation.directory).refuse(recorded_config(_plain(config), read), str(error))
        raise error if isinstance(error, UserError) else Unexpected.of(error) from error


def _shown_again(earlier: Earlier) -> Summary:
    """Print and return the summary of a run that has ended, or raise `Diverged` if it diverged."""
    console = Terminal()
    summary = earlier.summary()
    place = shown(earlier.directory)
    if summary["run/status"] == "diverged":
        raise Diverged(f"the run in {place} has diverged with these settings: {summary.get('run/error')}")
    for note in (f"the run in {place} has finished already, so nothing is trained", *earlier.notes()):
        console.say(f"note: {note}")
    show(console, summary["run/name"], summary, place, "")
    return summary


def _run(config: DictConfig, composed: Setup, screen: Console | None, resumes: bool, command: Command) -> Summary:
    console = Terminal()
    invocation = composed.invocation
    directory = invocation.directory
    with _refusals(config, composed):
        stays: list[str] = []
        if resumes:
            composed, stays = as_it_was(config, composed, Earlier(directory, composed, _plain(config)))
        elif (number := composed.settings.checkpoint.resume_from) is not None:
            raise UserError(f"checkpoint.resume_from={number} names a checkpoint of a run: add resume=RUN_FOLDER")
        setup, notices = check(composed)
        if resumes and keep_earlier_values_(config, setup, Record(directory)):
            setup, notices = check(split_as_saved(compose_again(config, composed), Record(directory)))
    settings = _plain(config)
    info = run_info(setup, settings, directory.parent.name if invocation.is_job else None)
    if resumes:
        earlier = Earlier(directory, setup, settings)
        kept, notes = resumed(setup, replace(info, config=settings), earlier)
        info = replace(kept, config=info.config)
        notices = [*notices, *stays, *notes, *earlier.notes()]
    elif command.is_repeated:
        notices.append("the job has restarted, but this command has not begun a run in it: a new run begins")
    command.remember(directory)
    for notice in notices:
        console.say(f"note: {scrubbed(notice)}")
    place = directory if setup.tracking.writes_files else None
    record = None if place is None else Record(place)
    with setup.tracking.open(info) as tracker, reporting_errors(tracker, record, info.id):
        curves = Curves(record, tracker)
        outcome = recorded(setup, info, notices, directory, Progress(console, screen=screen), curves, resumes)
        try:
            curves.track(outcome.rows)
            outcome.report(tracker, record)
        except KeyboardInterrupt as interrupt:
            raise KeyboardInterrupt(describe_interrupt(outcome, place)) from interrupt
    raise_if_unfinished(outcome, setup, console)
    show(console, info.name, outcome.summary, shown(directory) if setup.tracking.writes_files else "", tracker.hint)
    return outcome.summary


def recorded(
    setup: Setup,
    info: RunInfo,
    notices: list[str],
    directory: Path,
    progress: Progress,
    curves: Curves | None = None,
    resumes: bool = False,
) -> Outcome:
    """Execute a checked setup with its baselines, and record it. A failure is returned in the outcome."""
    if not setup.tracking.writes_files:
        return _compared(setup, info, progress, curves or Curves())
    record = Record(directory)
    origin = Origin(setup)
    saves = setup.settings.checkpoint.is_on
    if resumes:
        record.reopen(_changes(record, setup, info, notices))
    else:
        sizes = {"num_samples": setup.problem.num_samples, "step_samples": setup.update_samples} if saves else {}
        resumable = resumable_entries(setup, info.config, directory) if saves else {}
        record.start(manifest(info, notices) | resumable | sizes | first_weights_entry(setup))
    outcome = _compared(setup, info, progress, curves or Curves(record))
    try:
        with deferred() as heard:
            outcome.keep(record)
            origin.add(_index(setup), record)
            if saves:  # workers may have imported more of the user's modules
                record.amend({"code": users_code.hashes() | record.manifest()["code"]})
            if saves and outcome.failure is None:
                CheckpointFolder(directory).finish(setup.settings.checkpoint.keep)
    except UserError as error:
        with suppress(UserError):  # a full disk may still have room for the error
            record.finish(outcome.summary, "failed", str(error))
        raise
    if heard:
        raise KeyboardInterrupt(describe_interrupt(outcome, directory))
    return outcome


def _changes(record: Record, setup: Setup, info: RunInfo, notices: list[str]) -> dict[str, Any]:
    """Return the manifest entries that a resume replaces. The earlier settings stay in the notices."""
    earlier = record.manifest()
    resumable = resumable_entries(setup, info.config, record.directory, earlier.get("code"))
    return (
        resumable
        | identity_entries(info, setup, earlier)
        | {
            "config": info.config,
            "notices": list(dict.fromkeys([*earlier["notices"], *map(scrubbed, notices)])),
        }
    )


def _compared(setup: Setup, info: RunInfo, progress: Progress, curves: Curves) -> Outcome:
    if info.changes:
        setup = replace(setup, settings=replace(setup.settings, baseline="none"))
    try:
        outcome, references = _with_references(setup, info, progress, curves)
    except (TwinclockError, KeyboardInterrupt) as failure:
        return failed(info, failure)
    except Exception as error:
        return failed(info, Unexpected.of(error))
    if info.kind == "simulated" and "perf/time_per_epoch_s" in outcome.summary and setup.timed_as is None:
        algorithm, hardware, problem, *_ = info.tags
        outcome.summary["sim/accuracy"] = accuracy.sentence(hardware, algorithm, problem, info.num_workers)
    outcome.summary.update(twin_entries(setup))
    outcome.summary.update(data_advice(setup, outcome.summary))
    if references is not None and outcome.failure is None:
        outcome.summary.update(references.compare(outcome, setup.settings.target))
        if references.baseline is None or not references.baseline.limit:
            outcome.summary.update(tuning_entries(setup))
        outcome.summary.update(explained(setup, outcome.summary, references))
    return outcome


def _with_references(
    setup: Setup, info: RunInfo, progress: Progress, curves: Curves
) -> tuple[Outcome, References | None]:
    """Execute a run and its baselines. They run first, unless their length depends on when the run ends."""
    if refusal := why_untimed(setup):
        raise refusal
    index = _index(setup)
    kept = KeptBaselines(setup, curves.folder if setup.settings.checkpoint.is_on else None)
    tuned = tuned_once(setup, index, progress, kept) if setup.settings.baseline == "tuned" else None
    if not setup.settings.budget.may_end_early:
        references = find_references(setup, index, progress, tuned, kept)
        outcome = execute(setup, info, info.name, progress, curves)
        references = confirmed(references, outcome, setup, index, progress, kept)
        return _add_timings(outcome, setup, references, tuned, progress), references
    outcome = execute(setup, info, info.name, progress, curves)
    if outcome.failure is not None:
        return outcome, None
    setup = as_long_as(setup, outcome)
    try:
        references = find_references(setup, index, progress, tuned, kept, outcome)
        references = confirmed(references, outcome, setup, index, progress, kept)
        return _add_timings(outcome, setup, references, tuned, progress), references
    except WorkerFailed as failure:
        progress.say(f"note: there is no speedup, since {failure}")
        return outcome, None
    except (UserError, KeyboardInterrupt) as failure:
        return replace(outcome, failure=failure), None


def _add_timings(
    outcome: Outcome, setup: Setup, references: References | None, tuned: Setup | None, progress: Progress
) -> Outcome:
    """Return the outcome with repeated timings of the run and its baseline. Its results outlast any failure of them."""
    if outcome.failure is None and references is not None and references.baseline is not None:
        try:
            outcome.summary.update(time_again(setup, outcome.summary, references.baseline, tuned, progress))
        except KeyboardInterrupt:
            return replace(outcome, was_told_to_stop=True)
        except Exception as error:
            progress.say(f"note: the speedup rests on one timing, since a repetition failed: {error}")
    return outcome


def _index(setup: Setup) -> RunIndex:
    return RunIndex(Path(setup.settings.runs_dir))


def _plain(config: DictConfig) -> dict[str, Any]:
    settings = cast(dict[str, Any], OmegaConf.to_container(config, resolve=True))
    return {key: value for key, value in settings.items() if key != "resume"}
