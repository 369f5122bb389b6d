"""Ends a sweep: prints its notes and its answer, gives its jobs one baseline, and saves its report and workspace."""

import shlex
from collections.abc import Sequence
from pathlib import Path

from harness.commands.compare import write_html
from harness.commands.dashboard import end_with_workspace
from harness.commands.sweeps import journal
from harness.commands.sweeps.lines import list_notes
from harness.commands.sweeps.rebasing import rebase
from harness.compare.reading.run import Run
from harness.compare.reading.runs import Skipped, read_runs, with_readable_rows
from harness.compare.text.brief import show_briefly
from harness.compare.text.sentences import counted
from harness.environment.hidden import scrubbed
from harness.settings.folders import shown
from harness.terminal.commands import typed
from harness.terminal.console import Terminal

REPORT = "report.html"


def conclude(directory: Path) -> int:
    """Print and save the results of a sweep, and return how many of its jobs did not finish."""
    ended = journal.read(directory).values()
    console = Terminal()
    failed = [each for each in ended if each.status != "finished"]
    try:
        runs, skipped = read_runs([directory])
        # the reasons of failed jobs have been printed already, in each job's line
        reported = {(directory / each.folder).resolve() for each in failed}
        notes = list(list_notes(directory, [*ended], runs))
        if notes:
            console.say("\n".join(["", *notes]))
        if runs:
            show_briefly(runs, [each for each in skipped if each.directory.resolve() not in reported], console)
            for sentence in rebase(runs):
                console.say(sentence)
            console.say(f"details     {typed('compare')} {shlex.quote(shown(directory))}")
            console.say(_write_report(runs, skipped, directory / REPORT))
        for line in end_with_workspace(directory):
            console.say(line)
    except KeyboardInterrupt as interrupt:
        raise KeyboardInterrupt(f"after the last job: the results of all jobs are in {shown(directory)}") from interrupt
    finally:
        console.say(f"{counted(len(ended) - len(failed), 'job')} finished, {len(failed)} failed: {shown(directory)}")
    return len(failed)


def _write_report(runs: Sequence[Run], skipped: Sequence[Skipped], path: Path) -> str:
    """Write the HTML report, and return a line that says where it is, or why there is none."""
    try:
        whole, broken = with_readable_rows(runs)
        write_html(whole, path, (), [*skipped, *broken])
    except Exception as error:  # the jobs are complete, and no figure may fail the sweep
        return scrubbed(f"note: the report could not be written ({type(error).__name__}: {error})")
    return f"report      {shown(path)}"
