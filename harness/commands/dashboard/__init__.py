"""Rank the runs of some folders as a sweep does at its end, and save their W&B workspace; online, upload them too."""

from argparse import ArgumentParser
from pathlib import Path

from harness.commands.sweeps.ending import end_runs, find_open_sweeps, review_slurm_jobs
from harness.commands.workspaces import dashboard, has_tracked_runs
from harness.terminal.commands import typed
from harness.terminal.console import Terminal


def main() -> int:
    """Run the command and return the exit status."""
    parser = ArgumentParser(typed("dashboard"), description=__doc__)
    folders = "folders of runs, sweeps or tunings, or patterns (default: runs)"
    parser.add_argument("runs", nargs="*", default=["runs"], metavar="RUNS", help=folders)
    paths = parser.parse_args().runs
    console = Terminal()
    are_slurm_sweeps = [review_slurm_jobs(Path(path), console) for path in paths]  # also prints their unfinished jobs
    for path in paths:
        for inner_sweep in find_open_sweeps(Path(path)):  # a folder such as runs/ may hold sweeps that have not ended
            review_slurm_jobs(inner_sweep, console)
    end_runs(paths, console)  # prints the ranking
    # A sweep on Slurm tells its user to get the results by this command. So it is no error if it has not used W&B.
    if all(are_slurm_sweeps) and not has_tracked_runs(paths):
        return 0
    print("\n".join(dashboard(paths)))
    return 0
