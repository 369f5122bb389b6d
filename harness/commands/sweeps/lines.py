"""Prints the line of each job, and the warnings of all jobs. What several jobs have in common is printed once."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache
from itertools import groupby
from pathlib import Path

from harness.commands.sweeps.journal import Ended
from harness.compare.reading.run import Run
from harness.compare.text.sentences import blank_details
from harness.compare.text.tuning import COMMAND, widen_tune_command
from harness.terminal.console import Terminal

WARNINGS = ("run/warning", "data/advice")  # the keys of a summary that cast doubt on the run's results
ADVICE = ("target/advice",)  # the keys of a summary that say how to get a result that the run lacks
# These notes cast no doubt on a result, and the table shows the defaults in which jobs differ.
_ROUTINE = re.compile(r"replaces the default|is that of the problem's recipe|^resuming from")


def print_job(directory: Path, ended: Ended, width: int, console: Terminal | None = None) -> None:
    """Print how a job of the sweep in a folder has ended. An error that has been printed is only referred to."""
    if ended.status in ("failed", "refused"):
        first = _get_printed_errors(directory.resolve()).setdefault(ended.result, ended.number)
        if first != ended.number:
            ended = replace(ended, result=f"see job {first}")
    (console or Terminal()).say(ended.line(width))


@cache
def _get_printed_errors(directory: Path) -> dict[str, int]:
    """Return the errors that this process has printed for a sweep, each with the first job that had it."""
    return {}


def list_warnings(directory: Path, jobs: Sequence[Ended], runs: Sequence[Run]) -> Iterator[str]:
    """Yield a line for each warning of a sweep's finished jobs, which names the jobs that it concerns.

    Warnings that differ only in their numbers and commands count as one, and the first job's text is shown. A
    command that tunes a job is shown as the command that tunes the whole sweep.
    """
    by_folder = {run.directory.resolve(): run for run in runs}
    finished = sorted((job for job in jobs if job.status == "finished"), key=lambda job: job.number)
    found: dict[tuple[str, str], dict[Ended, str]] = {}
    command = widen_tune_command(next((run.summary[COMMAND] for run in runs if COMMAND in run.summary), ""), runs)
    for job in finished:
        run = by_folder.get((directory / job.folder).resolve())
        for kind, recorded in _read_warnings(run) if run else ():
            text = recorded.replace(run.summary[COMMAND], command) if run and COMMAND in run.summary else recorded
            found.setdefault((kind, blank_details(text)), {}).setdefault(job, text)
    for wanted in ("note", "advice", "warning"):  # the gravest come last, next to the table
        yield from (_describe_warning(kind, texts, finished) for (kind, _), texts in found.items() if kind == wanted)


def _read_warnings(run: Run) -> Iterator[tuple[str, str]]:
    """Yield the kind and the text of all that a job has printed about its results."""
    yield from (("note", text) for text in run.manifest.get("notices", ()) if not _ROUTINE.search(text))
    yield from (("advice", run.summary[key]) for key in ADVICE if run.summary.get(key))
    yield from (("warning", run.summary[key]) for key in WARNINGS if run.summary.get(key))


def _describe_warning(kind: str, texts: Mapping[Ended, str], finished: Sequence[Ended]) -> str:
    first, text = next(iter(texts.items()))
    example = f", quoted from job {first.number}" if len({*texts.values()}) > 1 else ""
    return f"{kind} for {name_jobs([*texts], finished)}{example}: {text}"


def name_jobs(some: Sequence[Ended], finished: Sequence[Ended]) -> str:
    """Return the numbers of some jobs, with the swept values that they share and that others lack.

    >>> labels = [f"algorithm={name} seed={seed}" for name in ("ddp", "sgd") for seed in range(3)]
    >>> jobs = [Ended(number, label, "", "finished", 0.0, "") for number, label in enumerate(labels)]
    >>> name_jobs(jobs[3:], jobs), name_jobs([jobs[0], jobs[4]], jobs), name_jobs(jobs, jobs)
    ('jobs 3-5 (algorithm=sgd)', 'jobs 0, 4', 'all finished jobs')
    """
    if len(some) == len(finished) > 1:
        return "all finished jobs"
    values = [re.split(r" (?=[\w./@]+=)", job.label) for job in some]
    shared = " ".join(value for value in values[0] if all(value in each for each in values))
    spans = []
    for _, pairs in groupby(enumerate(some), key=lambda pair: pair[1].number - pair[0]):
        numbers = [str(job.number) for _, job in pairs]
        spans += [f"{numbers[0]}-{numbers[-1]}"] if len(numbers) > 2 else numbers
    return f"{'job' if len(some) == 1 else 'jobs'} {', '.join(spans)}" + (f" ({shared})" if shared else "")
