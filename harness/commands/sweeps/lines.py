"""Prints the line of each job, and the notes of all jobs. What several jobs have in common is printed once."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import cache
from itertools import groupby
from pathlib import Path

from harness.commands.sweeps.journal import EndedJob
from harness.compare.reading.run import ComparedRun
from harness.compare.text.sentences import blank_details
from harness.settings.defaults import is_routine
from harness.terminal.console import Terminal


def print_job(directory: Path, ended: EndedJob, width: int, console: Terminal | None = None) -> None:
    """Print how a job of the sweep in a folder has ended. An error that has been printed is only referred to."""
    if ended.status in ("failed", "refused") and ended.number >= 0:
        first_with_error = _get_printed_errors(directory.resolve()).setdefault(ended.result, ended.number)
        if first_with_error != ended.number:
            ended = replace(ended, result=f"see job {first_with_error}")
    (console or Terminal()).say(ended.line(width))


@cache
def _get_printed_errors(directory: Path) -> dict[str, int]:
    """Return the errors that this process has printed for a sweep, each with the first job that had it."""
    return {}  # `cache` keeps this dict, and `print_job` fills it


def list_notes(directory: Path, jobs: Sequence[EndedJob], runs: Sequence[ComparedRun]) -> Iterator[str]:
    """Yield a line for each note that finished jobs have printed to their logs.

    Those that differ only in their numbers and commands count as one, and the first job's text is shown.
    """
    by_folder = {run.directory.resolve(): run for run in runs}
    finished = [job for job in jobs if job.status == "finished"]
    finished.sort(key=lambda job: job.number)
    groups: dict[str, dict[EndedJob, str]] = {}  # a note without its numbers -> {job: note}
    for job in finished:
        run = by_folder.get((directory / job.folder).resolve())
        for note in run.manifest.get("notices", ()) if run else ():
            if not is_routine(note):
                groups.setdefault(blank_details(note), {}).setdefault(job, note)
    for texts in groups.values():
        first, text = next(iter(texts.items()))
        example = f", quoted from job {first.number}" if len(set(texts.values())) > 1 else ""
        yield f"note for {name_jobs(list(texts), finished)}{example}: {text}"


def name_jobs(jobs: Sequence[EndedJob], finished: Sequence[EndedJob]) -> str:
    """Return the numbers of some jobs, with the swept values that they share and that others lack.

    >>> labels = [f"algorithm={name} seed={seed}" for name in ("ddp", "sgd") for seed in range(3)]
    >>> jobs = [EndedJob(number, label, "", "finished", 0.0, "") for number, label in enumerate(labels)]
    >>> name_jobs(jobs[3:], jobs), name_jobs([jobs[0], jobs[4]], jobs), name_jobs(jobs, jobs)
    ('jobs 3-5 (algorithm=sgd)', 'jobs 0, 4', 'all finished jobs')
    """
    if len(jobs) > 1 and len(jobs) == len(finished):
        return "all finished jobs"
    overrides_by_job = [re.split(r" (?=[\w./@]+=)", job.label) for job in jobs]  # split at the space before a `key=`
    in_all = set.intersection(*map(set, overrides_by_job))
    shared = " ".join(override for override in overrides_by_job[0] if override in in_all)
    spans = []  # number minus position is constant while numbers are consecutive: 3, 4, 5, 9 gives 3, 3, 3, 6
    for _, consecutive in groupby(enumerate(jobs), key=lambda pair: pair[1].number - pair[0]):
        numbers = [str(job.number) for _, job in consecutive]
        spans += [f"{numbers[0]}-{numbers[-1]}"] if len(numbers) > 2 else numbers
    return f"{'job' if len(jobs) == 1 else 'jobs'} {', '.join(spans)}" + (f" ({shared})" if shared else "")
