"""Counts the jobs that a sweep has numbered, but that Slurm has not accepted."""

import json
from contextlib import suppress
from pathlib import Path

from harness.environment.json_lines import read_lines
from harness.settings.folders import SWEEP_FILE

JOURNAL = "jobs.jsonl"  # a sweep's file with a line for each job that was submitted or has ended


def count_unsubmitted(directory: Path) -> int:
    """Return how many jobs of a sweep were never submitted; 0 unless the folder is that of a sweep on Slurm."""
    with suppress(OSError, ValueError, LookupError, TypeError):
        sweep = json.loads((directory / SWEEP_FILE).read_text(encoding="utf-8"))
        jobs = read_lines(directory / JOURNAL).entries
        if "hydra/launcher=submitit_slurm" in sweep["arguments"] or any("job_id" in job for job in jobs):
            return max(0, len(sweep["jobs"]) - len({job["number"] for job in jobs}))
    return 0
