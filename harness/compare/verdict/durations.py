"""Reads how long runs took on the user's clock, from which the time of further runs is estimated."""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from harness.compare.reading.run import Run
from harness.compare.verdict.repeating import find_sweep_folders
from harness.environment.json_lines import read_lines

JOURNAL = "jobs.jsonl"  # a sweep's file with a line for each job that has ended


def read_durations_s(runs: Sequence[Run]) -> dict[Path, float]:
    """Return the wall time of each run by its folder, or 0 if unknown. That of a job includes its baselines."""
    jobs_s = {}
    for sweep in find_sweep_folders(runs):
        with suppress(OSError, LookupError, TypeError):  # a comparison needs no journal
            for job in read_lines(sweep / JOURNAL).entries:
                jobs_s[sweep / job["folder"]] = job["took_s"]
    return {run.directory: jobs_s.get(run.directory.absolute(), run.summary.get("time/wall_s", 0.0)) for run in runs}
