"""Tells the user what a failed or interrupted run has kept, and how to continue it."""

import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from hardware.real.control.signals import deferred
from harness.errors import UserError
from harness.records.manifest import RunInfo
from harness.records.outcome import Outcome
from harness.records.record import Record, has_run
from harness.runner.resume.earlier_run import explain_resuming
from harness.runner.setup import Setup
from harness.settings.folders import shown
from harness.state.weights import file_in
from harness.terminal.console import Terminal

LATE = "after the run had ended"  # describes an interrupt that came too late to be the cause of the run's end


def raise_if_unfinished(outcome: Outcome, setup: Setup, console: Terminal) -> None:
    """Raise the failure or the interrupt that has ended a run, if there is one."""
    directory = setup.invocation.directory
    results_dir = directory if setup.tracking.writes_files else None
    if outcome.status == "interrupted" and not outcome.rows and results_dir is not None:
        outcome = replace(outcome, rows=Record(results_dir).rows())  # those that were written during the training
    advice = explain_resuming(setup, directory, outcome.failure) if outcome.status in ("failed", "interrupted") else ""
    has_checkpoint = bool(advice)
    if outcome.failure is not None and not has_checkpoint and results_dir is not None and len(outcome.rows) > 1:
        advice = _describe_kept_weights(results_dir)
    has_finished_anyway = outcome.was_told_to_stop and outcome.failure is None
    if isinstance(outcome.failure, KeyboardInterrupt) or has_finished_anyway:
        message = describe_interrupt(outcome, results_dir, has_checkpoint)
        raise KeyboardInterrupt(f"{message}\n{advice}".strip())
    if outcome.failure is not None:
        has_progress = len(outcome.rows) > 1  # each row is an evaluation, and the first is that of the initial model
        if results_dir is not None and not isinstance(outcome.failure, UserError) and has_progress:
            console.say(_describe_kept_results(outcome, results_dir))
        if advice:
            console.say(advice)
        raise outcome.failure


@contextmanager
def record_stray_interrupt(setup: Setup, info: RunInfo) -> Iterator[None]:
    """Run a run's last steps. If none of them handles an interrupt, write the run's status and say what is kept."""
    try:
        yield
    except KeyboardInterrupt as interrupt:
        if str(interrupt):
            raise
        if not setup.tracking.writes_files:
            raise KeyboardInterrupt("in mid-run: nothing is kept with tracking=none") from interrupt
        record = Record(setup.invocation.directory)
        with deferred():
            if not has_run(record.directory) or record.manifest()["id"] != info.id:
                raise
            summary = record.summary()
            status = summary.pop("run/status")
            if status == "running":
                record.finish(summary, "interrupted")
            failure = interrupt if status in ("running", "interrupted") else None
            message = describe_interrupt(Outcome(record.rows(), summary, {}, [], failure), record.directory)
        raise KeyboardInterrupt(f"{message}\n{explain_resuming(setup, record.directory)}".strip()) from interrupt


def _describe_kept_weights(directory: Path) -> str:
    """Return a sentence on the weights that an unfinished run has left; "" if it has left none."""
    if not file_in(directory).exists():
        return ""
    setting = shlex.quote(f"weights.load={shown(directory)}")
    return f"the weights of the last evaluation point are kept: {setting} starts a new run from them"


def _describe_moment(outcome: Outcome, has_checkpoint: bool) -> str:
    """Return a phrase that says when an interrupt came. A `KeyboardInterrupt` may have that phrase as its message."""
    if not isinstance(outcome.failure, KeyboardInterrupt):
        return LATE
    begun = has_checkpoint or len(outcome.rows) > 1 or outcome.summary.get("search/trials")
    return str(outcome.failure) or ("in mid-run" if begun else "before any progress was recorded")


def describe_interrupt(outcome: Outcome, directory: Path | None, has_checkpoint: bool = False) -> str:
    """Return the message after an interrupt: when it came, what is kept, and what could not be cleaned up."""
    when = _describe_moment(outcome, has_checkpoint)
    where = "nothing is kept with tracking=none" if directory is None else _describe_kept_results(outcome, directory)
    return "; ".join([f"{when}: {where}", *getattr(outcome.failure, "__notes__", [])])


def _describe_kept_results(outcome: Outcome, directory: Path) -> str:
    """Return a phrase that says which results of an unfinished run are kept, and where."""
    num_points = len(outcome.rows) - 1  # the first row is the initial model
    caveat = ""
    trials = outcome.summary.get("search/trials", 0)
    trials_text = f"{trials:,} finished trial{'s' if trials > 1 else ''}"
    if num_points > 0:
        epochs = outcome.rows[-1]["progress/epoch"]
        points_text = f"{num_points} evaluation point{'s' if num_points > 1 else ''}"
        results = f"the results up to epoch {epochs:.3g} ({points_text}) "
        results += f"and {trials_text} are" if trials else "are"
        caveat = f"; the last {outcome.unevaluated} have no losses yet" if outcome.unevaluated else ""
    elif trials:
        results = f"{trials_text} {'are' if trials > 1 else 'is'}"
    elif outcome.rows and "train/loss" in outcome.rows[0]:
        results = "the settings and the loss of the initial model are"
    elif any(key.startswith("primitives/") for key in outcome.summary):  # the run was a benchmark of communication
        results = "the measurements up to then are"
    else:
        results = "only the settings are"
    return f"{results} in {shown(directory)}{caveat}"
