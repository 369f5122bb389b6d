"""Reads how long runs took on the user's clock, from which the time of further runs is estimated."""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from harness.compare.reading.run import ComparedRun
from harness.compare.reading.unsubmitted import JOURNAL
from harness.compare.verdict.repeating import find_sweep_folders
from harness.environment.json_lines import read_lines


def read_durations_s(runs: Sequence[ComparedRun]) -> dict[Path, float]:
    """Return the wall time of each run by its folder, or 0 if unknown. A sweep's job includes its baselines' time.

    A job that reuses another job's training is quick, but repeating it needs that training again. So if the job that
    trained is not in `runs`, the first run that has reused its training gets that job's time in place of its own.
    """
    jobs_s = {}  # the wall time of each job, by its folder
    job_folders = {}  # by the sweep's folder and the job's number
    for sweep in find_sweep_folders(runs):
        with suppress(OSError, LookupError, TypeError):  # without the sweep's journal of jobs, summaries give the times
            for job in read_lines(sweep / JOURNAL).entries:
                jobs_s[sweep / job["folder"]] = job["took_s"]
                job_folders[sweep, job.get("number")] = sweep / job["folder"]
    counted_ids = {run.id for run in runs}  # the runs whose time is already included
    durations_s = {}
    for run in runs:
        folder = run.directory.absolute()
        trainer = run.manifest.get("facts", {}).get("trained_by")  # the "id" and "job" number of the run that trained
        if trainer and trainer["id"] not in counted_ids:
            counted_ids.add(trainer["id"])
            sweeps = find_sweep_folders([run])  # the nearest first
            if sweeps:
                folder = job_folders.get((sweeps[0], trainer["job"]), folder)
        durations_s[run.directory] = jobs_s.get(folder, run.summary.get("time/wall_s", 0.0))
    return durations_s
