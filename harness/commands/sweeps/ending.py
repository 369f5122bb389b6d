"""Ends a sweep: gives its jobs one baseline, and prints their comparison."""

from pathlib import Path

from harness.commands.sweeps import journal
from harness.commands.sweeps.rebasing import rebase
from harness.compare.runs import read_runs
from harness.compare.table import show
from harness.settings.folders import shown
from harness.terminal.console import Terminal


def conclude(directory: Path) -> int:
    """Give a sweep's jobs one baseline, print their comparison and count, and return how many did not finish."""
    ended, console = journal.read(directory).values(), Terminal()
    failed = [each for each in ended if each.status != "finished"]
    try:
        runs, skipped = read_runs([directory])
        # the reasons of failed jobs have been printed already, in each job's line
        reported = {(directory / each.folder).resolve() for each in failed}
        if runs:
            show(runs, [each for each in skipped if each.directory.resolve() not in reported], console)
            for sentence in rebase(runs):
                console.say(sentence)
    finally:
        console.say(f"{len(ended) - len(failed)} jobs finished, {len(failed)} failed: {shown(directory)}")
    return len(failed)
