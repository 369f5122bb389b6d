"""Reads how long runs took on the user's clock, from which the time of further runs is estimated."""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from harness.compare.reading.run import Run
from harness.compare.reading.unsubmitted import JOURNAL
from harness.compare.verdict.repeating import find_sweep_folders
from harness.environment.json_lines import read_lines


def read_durations_s(runs: Sequence[Run]) -> dict[Path, float]:
    """Return the wall time of each run by its folder, or 0 if unknown. That of a job includes its baselines.

    If some runs have timed the training of a job that is not among them, the first of them gets that job's time.
    """
    jobs_s = {}
    folders = {}
    for sweep in find_sweep_folders(runs):
        with suppress(OSError, LookupError, TypeError):  # a comparison needs no journal
            for job in read_lines(sweep / JOURNAL).entries:
                jobs_s[sweep / job["folder"]] = job["took_s"]
                folders[sweep, job.get("number")] = sweep / job["folder"]
    counted = {run.id for run in runs}
    durations_s = {}
    for run in runs:
        folder = run.directory.absolute()
        trainer = run.manifest.get("facts", {}).get("trained_by")
        if trainer and trainer["id"] not in counted:
            counted.add(trainer["id"])
            for sweep in find_sweep_folders([run])[:1]:
                folder = folders.get((sweep, trainer["job"]), folder)
        durations_s[run.directory] = jobs_s.get(folder, run.summary.get("time/wall_s", 0.0))
    return durations_s
