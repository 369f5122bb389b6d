"""Prints how far a sweep is, and compares its finished jobs. It only reads, so the sweep may be running."""

from pathlib import Path

from harness.commands.show.run_state import describe_state, summarize_progress
from harness.commands.slurm.states import NoAnswer
from harness.commands.sweeps import journal
from harness.commands.sweeps.resume import explain_how_to_end, how_to_continue
from harness.commands.sweeps.saved import SavedJob, SavedSweep
from harness.commands.sweeps.slurm_journal import SUPPORT, ask_about_sweep, read_jobs
from harness.compare.reading.runs import read_runs
from harness.compare.reading.unsubmitted import count_unsubmitted
from harness.compare.text.sentences import counted
from harness.compare.text.table import show
from harness.errors import UserError
from harness.records.record import Record, has_run
from harness.records.time_scale import AWAITS_BASELINE
from harness.runner.resume.lock import has_live_holder
from harness.settings.folders import shown
from harness.terminal.commands import typed
from harness.terminal.console import Terminal


def show_sweep(directory: Path) -> None:
    """Print the state of a sweep, a line for each job that has begun, and the comparison of the finished ones.

    Raises:
        UserError: if the sweep's file cannot be read.
    """
    sweep = SavedSweep.read(directory)
    if sweep is None:
        raise UserError(f"{shown(directory)} holds no sweep: give its folder to `{typed('compare')}`")
    console = Terminal()
    try:
        slurm_states = ask_about_sweep(directory)
    except NoAnswer as error:
        console.say(f"note: {error}")
        slurm_states = {}
    journalled = read_jobs(directory, slurm_states)  # by number, the jobs that have ended or were submitted to Slurm
    support = read_jobs(directory / SUPPORT, slurm_states)  # the jobs on Slurm that calibrate, or train baselines
    entries = [*journalled.values(), *support.values()]
    is_running = bool(has_live_holder(directory)) or any(job.is_open for job in entries)  # "open": still on Slurm
    slurm_notes = {number: f"; {job.result}" for number, job in journalled.items() if job.is_open}
    begun = _find_begun_jobs(sweep, journalled)
    ended = {number: job for number, job in journalled.items() if number not in begun}  # includes Slurm's open jobs
    console.say(f"{shown(directory)}: {_count_jobs(sweep, ended, is_running)}")

    labels = {number: _label_job(job, sweep) for number, job in begun.items()}
    width = max([0, *map(len, labels.values()), *(len(job.label) for job in entries)])
    for number in sorted({*ended, *begun}):
        if number in ended:
            console.say(ended[number].line(width))
        else:
            progress = _describe_job(directory / begun[number].folder)
            console.say(f"{number:>3}  {labels[number]:<{width}}  {progress}{slurm_notes.get(number, '')}")
    for job in {job.folder: job for job in support.values()}.values():  # only the last submission of each baseline
        console.say(job.line(width))

    runs, skipped = read_runs(directory / job.folder for job in ended.values() if job.status == "finished")
    if runs:
        show(runs, skipped, console)
    has_failed_on_slurm = any(job.is_settled for job in ended.values())
    lacks_baselines = any(AWAITS_BASELINE in run.summary for run in runs)
    has_stopped_early = not is_running and (has_failed_on_slurm or lacks_baselines or _lacks_jobs(sweep, ended))
    if count_unsubmitted(directory) or has_stopped_early:
        console.say(how_to_continue(directory))
    if any(job.job_id for job in entries):
        console.say(explain_how_to_end(directory))


def _find_begun_jobs(sweep: SavedSweep, ended: dict[int, journal.EndedJob]) -> dict[int, SavedJob]:
    """Return the jobs that have begun and not ended. A resumed sweep may be repeating a job that has ended before."""
    begun = {}
    for number, job in enumerate(sweep.jobs):
        folder = sweep.directory / job.folder
        has_begun = job.folder and folder.is_dir()
        if has_begun and (number not in ended or _is_running_again(ended[number], folder)):
            begun[number] = job
    return begun


def _is_running_again(job: journal.EndedJob, folder: Path) -> bool:
    # A killed job's lock looks alive for minutes, so an end that Slurm has confirmed (`is_settled`) takes precedence.
    return job.status != "finished" and not job.is_settled and bool(has_live_holder(folder))


def _count_jobs(sweep: SavedSweep, ended: dict[int, journal.EndedJob], is_running: bool) -> str:
    state = "ended"
    if is_running:
        state = "running"
    elif _lacks_jobs(sweep, ended):
        state = "interrupted"
    statuses = [job.status for job in ended.values()]
    total = counted(len(sweep.jobs), "job") if sweep.jobs else "its jobs"
    text = f"{state}, {statuses.count('finished')} of {total} finished"
    for status in ("queued", "failed", "refused"):
        if status in statuses:
            text += f", {statuses.count(status)} {status}"
    if unsubmitted := count_unsubmitted(sweep.directory):
        text += f", {unsubmitted} not submitted"
    return text


def _lacks_jobs(sweep: SavedSweep, ended: dict[int, journal.EndedJob]) -> bool:
    was_interrupted = any(job.status == "interrupted" for job in ended.values())
    return len(ended) < len(sweep.jobs) or was_interrupted


def _label_job(job: SavedJob, sweep: SavedSweep) -> str:
    """Return the overrides of a job that some other job lacks."""
    varying = []
    for override in job.overrides:
        if any(override not in other.overrides for other in sweep.jobs):
            varying.append(override)
    return " ".join(varying)


def _describe_job(folder: Path) -> str:
    if not has_run(folder):
        return "starting" if has_live_holder(folder) else "has not begun to train"
    record = Record(folder)
    return f"{describe_state(record)}: {summarize_progress(record)}"
