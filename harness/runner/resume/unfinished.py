"""Tells the user what a failed or interrupted run has kept, and how to continue it."""

from pathlib import Path

from harness.errors import UserError
from harness.records.outcome import Outcome
from harness.runner.resume.earlier_run import explain_resuming
from harness.runner.setup import Setup
from harness.settings.folders import shown
from harness.terminal.console import Terminal

LATE = "after the run had ended"


def raise_if_unfinished(outcome: Outcome, setup: Setup, console: Terminal) -> None:
    """Raise the failure or the interrupt that has ended a run, if there is one."""
    directory = setup.invocation.directory
    place = directory if setup.tracking.writes_files else None
    advice = explain_resuming(setup, directory, outcome.failure) if outcome.status in ("failed", "interrupted") else ""
    if isinstance(outcome.failure, KeyboardInterrupt) or (outcome.was_told_to_stop and outcome.failure is None):
        message = describe_interrupt(outcome, place, has_checkpoint=bool(advice))
        raise KeyboardInterrupt(f"{message}\n{advice}".strip())
    if outcome.failure is not None:
        if place is not None and not isinstance(outcome.failure, UserError) and len(outcome.rows) > 1:
            console.say(_describe_kept_results(outcome, place))
        if advice:
            console.say(advice)
        raise outcome.failure


def _describe_moment(outcome: Outcome, has_checkpoint: bool) -> str:
    """Return a phrase that says when an interrupt came."""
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
    lacks = ""
    trials = outcome.summary.get("search/trials", 0)
    trials_text = f"{trials:,} finished trial{'s' if trials > 1 else ''}"
    if num_points > 0:
        epochs = outcome.rows[-1]["progress/epoch"]
        points_text = f"{num_points} evaluation point{'s' if num_points > 1 else ''}"
        results = f"the results up to epoch {epochs:.3g} ({points_text}) "
        results += f"and {trials_text} are" if trials else "are"
        lacks = f"; the last {outcome.unevaluated} have no losses yet" if outcome.unevaluated else ""
    elif trials:
        results = f"{trials_text} {'are' if trials > 1 else 'is'}"
    elif outcome.rows and "train/loss" in outcome.rows[0]:
        results = "the settings and the loss of the initial model are"
    elif any(key.startswith("primitives/") for key in outcome.summary):
        results = "the measurements up to then are"
    else:
        results = "only the settings are"
    return f"{results} in {shown(directory)}{lacks}"
