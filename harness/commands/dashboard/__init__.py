"""Rank the runs of some folders as a sweep does at its end, and save their W&B workspace; online, upload them too."""

from argparse import ArgumentParser
from pathlib import Path

from harness.commands.sweeps.ending import end_runs, find_open_sweeps, review_slurm_jobs
from harness.commands.workspaces import START_TIME as START_TIME
from harness.commands.workspaces import dashboard as dashboard
from harness.commands.workspaces import end_with_workspace as end_with_workspace
from harness.commands.workspaces import has_tracked_runs
from harness.commands.workspaces import update_runs as update_runs
from harness.terminal.commands import typed
from harness.terminal.console import Terminal


def main() -> int:
    """Run the command and return the exit status."""
    parser = ArgumentParser(typed("dashboard"), description=__doc__)
    folders = "folders of runs, sweeps or tunings, or patterns (default: runs)"
    parser.add_argument("runs", nargs="*", default=["runs"], metavar="RUNS", help=folders)
    paths = parser.parse_args().runs
    console = Terminal()
    are_on_slurm = [review_slurm_jobs(Path(path), console) for path in paths]
    for path in paths:
        for directory in find_open_sweeps(Path(path)):
            review_slurm_jobs(directory, console)
    end_runs(paths, console)
    if all(are_on_slurm) and not has_tracked_runs(paths):
        return 0  # such a sweep prints this command for its ending, whatever its tracking
    print("\n".join(dashboard(paths)))
    return 0
