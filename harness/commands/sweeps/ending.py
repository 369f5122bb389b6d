"""Ends a sweep or any folders of runs: prints the notes and the answer, shares one baseline, and saves the report."""

import shlex
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from harness.commands.compare import write_html
from harness.commands.sweeps import job_progress, journal
from harness.commands.sweeps.journal import EndedJob
from harness.commands.sweeps.launchers import CLAIMS
from harness.commands.sweeps.lines import list_notes
from harness.commands.sweeps.rebasing import rebase
from harness.commands.sweeps.resume import how_to_continue
from harness.commands.sweeps.slurm_journal import SUPPORT, ask_about_sweep, read_jobs, settle_sweep
from harness.commands.sweeps.tape_folder import delete_tape_folders
from harness.commands.workspaces import end_with_workspace
from harness.compare.ranking.rows import tables
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.runs import Skipped, read_runs, with_readable_rows
from harness.compare.reading.unsubmitted import count_unsubmitted
from harness.compare.text.brief import count_further_doubts, show_conclusion, show_ranking
from harness.compare.text.caveats import list_doubts
from harness.compare.text.sentences import counted
from harness.compare.text.table import show_omissions
from harness.environment.hidden import scrubbed
from harness.errors import UserError
from harness.records.time_scale import AWAITS_BASELINE
from harness.runner.resume.lock import has_live_holder
from harness.settings.folders import shown
from harness.terminal.calls import is_python_caller
from harness.terminal.commands import typed
from harness.terminal.console import Terminal

REPORT = "report.html"


def conclude(directory: Path) -> int:
    """Print and save the results of a sweep, and return how many of its jobs did not finish."""
    console = Terminal()
    try:
        _delete_shared_files(directory)
        end_runs([str(directory)], console, is_sweep=True)
        for line in end_with_workspace(directory):
            console.say(line)
    except KeyboardInterrupt as interrupt:
        raise KeyboardInterrupt(f"after the last job: the results of all jobs are in {shown(directory)}") from interrupt
    finally:
        console.say(_count_jobs(directory))
    return sum(job.status != "finished" for job in journal.read(directory).values())


def review_slurm_jobs(directory: Path, console: Terminal) -> bool:
    """Print which jobs of a sweep on Slurm have not finished. Return False if the folder has no such sweep."""
    if not any(job.job_id for job in journal.read(directory).values()) and not count_unsubmitted(directory):
        return False
    try:
        if not settle_sweep(directory) and not has_live_holder(directory):
            _delete_shared_files(directory)
        states = ask_about_sweep(directory)
    except UserError as error:
        console.say(f"note: {error}")
        states = {}
    jobs = read_jobs(directory, states) | read_jobs(directory / SUPPORT, states)
    latest = {job.folder: job for job in jobs.values()}  # a baseline may have been submitted again
    unfinished = [job for job in latest.values() if job.status != "finished"]
    for job in unfinished:
        console.say(job.line(max(len(other.label) for other in unfinished)))
    console.say(_count_jobs(directory))
    if count_unsubmitted(directory):
        console.say(how_to_continue(directory))
    return True


def find_open_sweeps(parent: Path) -> list[Path]:
    """Return the sweeps in a `runs_dir` or a folder of sweeps that have unsubmitted jobs, or may have jobs on Slurm."""
    directories = []
    for file in sorted([*parent.glob(f"*/{journal.FILE}"), *parent.glob(f"sweeps/*/{journal.FILE}")]):
        jobs = journal.read(file.parent) | journal.read(file.parent / SUPPORT)
        is_open = any(job.is_open for job in jobs.values()) or count_unsubmitted(file.parent)
        if file.parent.name != SUPPORT and is_open:
            directories.append(file.parent)
    return directories


def end_runs(paths: Sequence[str], console: Terminal, is_sweep: bool = False) -> None:
    """Rank the runs of some folders, and give their records the ranking's speedups. One sweep also gets a report."""
    runs, skipped = read_runs(paths)
    reported = set()  # folders that need no note about being skipped, since their jobs' lines give the reason
    for directory in map(Path, paths):
        jobs = list(journal.read(directory).values())
        reported |= {(directory / job.folder).resolve() for job in jobs if job.status != "finished"}
        notes = [*list_notes(directory, jobs, runs), *_note_missing_baselines(directory, jobs, runs)]
        if notes:
            console.say("\n".join(["", *notes]))
    if not runs:
        return
    reported |= {folder.directory.resolve() for folder in skipped if count_unsubmitted(folder.directory)}
    show_omissions(runs, [folder for folder in skipped if folder.directory.resolve() not in reported], console)
    for sentence in rebase(runs, announces=not is_sweep):
        console.say(sentence)
    ranked = tables(runs)
    for table in ranked:
        show_ranking(table, console)
    doubts = list_doubts(ranked)
    show_conclusion(ranked, doubts, console)
    details = f"{typed('compare')} {shlex.join(shown(Path(path)) for path in paths)}"
    if is_python_caller():
        details = "print the result of twinclock.sweep"
    console.say(f"details     {count_further_doubts(doubts)}{details}")
    folder = Path(paths[0])
    # Any other folder may have a file of that name that is the user's, or a tuning's.
    if is_sweep or (len(paths) == 1 and (folder / journal.FILE).exists()):
        console.say(_write_report(runs, skipped, folder / REPORT))


def _note_missing_baselines(directory: Path, jobs: Sequence[EndedJob], runs: Sequence[ComparedRun]) -> list[str]:
    folders = {run.directory.resolve() for run in runs if AWAITS_BASELINE in run.summary}
    numbers = [str(job.number) for job in jobs if (directory / job.folder).resolve() in folders]
    if not numbers:
        return []
    is_queued = any(job.is_open for job in journal.read(directory / SUPPORT).values())
    advice = "wait for the baselines that are still on Slurm" if is_queued else how_to_continue(directory)
    return [f"note: these jobs still lack their own baseline: {', '.join(numbers)}; {advice}"]


def _count_jobs(directory: Path) -> str:
    jobs = journal.read(directory).values()
    finished = sum(job.status == "finished" for job in jobs)
    alive = sum(job.is_open for job in jobs)
    queued = f", {alive} still on Slurm" if alive else ""
    if unsubmitted := count_unsubmitted(directory):
        queued += f", {unsubmitted} not submitted"
    return f"{counted(finished, 'job')} finished, {len(jobs) - finished - alive} failed{queued}: {shown(directory)}"


def _delete_shared_files(directory: Path) -> None:
    delete_tape_folders(directory)
    for file in [*directory.glob(f"{CLAIMS}*"), *directory.glob(f"{job_progress.PREFIX}*")]:
        with suppress(OSError):
            file.unlink()


def _write_report(runs: Sequence[ComparedRun], skipped: Sequence[Skipped], path: Path) -> str:
    """Write the HTML report, and return a line that says where it is, or why there is none."""
    try:
        whole, broken = with_readable_rows(runs)
        write_html(whole, path, (), [*skipped, *broken])
    except Exception as error:  # the jobs are complete, and no figure may fail the sweep
        return scrubbed(f"note: the report could not be written ({type(error).__name__}: {error})")
    return f"report      {shown(path)}"
