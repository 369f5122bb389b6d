"""Asks Slurm about jobs, and marks the lost ones in a sweep's journal. This module imports nothing heavy.

`squeue` decides whether a job is alive, since it needs no accounting database. `sacct` only adds how a job has ended
once `squeue` has forgotten it.
"""

import subprocess
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple, TypeVar

from harness.commands.sweeps import journal
from harness.commands.sweeps.journal import Ended, Status
from harness.errors import UserError
from harness.terminal.console import Terminal

SUPPORT = "support"  # the folder in a sweep with the journal and the logs of its calibration and its baselines
ANSWER_S = 120.0  # the longest wait for one of Slurm's commands
SHORTEST_PAUSE_S = 1.0
LONGEST_PAUSE_S = 30.0  # between two questions to Slurm, whose controller serves all users
_ENDS = {"COMPLETED", "FAILED", "CANCELLED", "TIMEOUT", "OUT_OF_MEMORY"}
_ENDS |= {"BOOT_FAIL", "DEADLINE", "NODE_FAIL", "PREEMPTED"}
_FORGOTTEN = "no longer in the queue"

Answer = TypeVar("Answer")


class NoAnswer(UserError):
    """One of Slurm's commands has failed, so nothing is known about the jobs."""


class State(NamedTuple):
    """Whether a job waits or runs, and its state in Slurm's words, such as "PENDING (Resources)"."""

    is_alive: bool
    text: str


def ask_states(job_ids: Collection[str]) -> dict[str, State]:
    """Return the state of each job by its id, or raise `NoAnswer`."""
    if not job_ids:
        return {}
    arrays = "--jobs=" + ",".join(sorted({job_id.partition("_")[0] for job_id in job_ids}))
    states = {}
    for line in _call("squeue", "--noheader", "--array", "--states=all", "--format=%i|%T|%r", arrays):
        job_id, name, reason = line.split("|", 2)
        states[job_id] = State(name not in _ENDS, name if reason == "None" else f"{name} ({reason})")
    if not states.keys() >= {*job_ids}:
        with suppress(NoAnswer):
            for line in _call("sacct", "--parsable2", "--format=JobID,State", arrays):
                job_id, name, *_ = line.split("|")
                states.setdefault(job_id, State(False, name))
    return {job_id: states.get(job_id, State(False, _FORGOTTEN)) for job_id in job_ids}


def cancel_jobs(job_ids: Collection[str]) -> None:
    """Cancel jobs, or raise `NoAnswer`."""
    if job_ids:
        _call("scancel", "--quiet", *job_ids)


def keep_asking(ask: Callable[[], Answer]) -> Iterator[Answer | None]:
    """Yield answers for ever, with growing pauses. While Slurm gives none, yield None after one note."""
    start_s = time.monotonic()
    has_answered = True
    while True:
        answer = None
        try:
            answer = ask()
        except NoAnswer as error:
            if has_answered:
                Terminal().say(f"note: {error}")
        has_answered = answer is not None
        yield answer
        time.sleep(min(LONGEST_PAUSE_S, SHORTEST_PAUSE_S + (time.monotonic() - start_s) / 60))


def read_jobs(directory: Path) -> dict[int, Ended]:
    """Return a journal with the states that Slurm reports, in which lost jobs have failed. Nothing is written."""
    states = ask_states([job.job_id for job in journal.read(directory).values() if job.is_open])
    jobs = journal.read(directory)  # only now, since a job writes its line before Slurm sees its end
    for number, job in jobs.items():
        if job.is_open and job.job_id in states:
            jobs[number] = _apply_state(job, states[job.job_id])
    return jobs


def _apply_state(job: Ended, state: State) -> Ended:
    if state.is_alive:
        status: Status = "running" if state.text.startswith(("RUNNING", "COMPLETING")) else "queued"
        return replace(job, status=status, result=f"Slurm's job {job.job_id} is {state.text}")
    result = f"Slurm's job {job.job_id} is lost: {state.text}"
    if job.status == "failed":  # it has given a reason, which may only follow from Slurm's
        is_its_fault = state.text.startswith(("COMPLETED", "FAILED", _FORGOTTEN))
        result = job.result if is_its_fault else f"{result}; {job.result}"
    return replace(job, status="failed", result=result, is_settled=True)


def settle_sweep(directory: Path) -> list[str]:
    """Write the lost jobs of a sweep into its journals, and return the ids of those that are alive."""
    alive = []
    for folder in (directory, directory / SUPPORT):
        jobs = read_jobs(folder)
        for number, written in journal.read(folder).items():
            job = jobs.get(number, written)
            if written.is_open and job.is_settled and job.job_id == written.job_id:
                journal.add(folder, job)
            elif written.is_open:
                alive.append(written.job_id)
    return alive


def _call(*command: str) -> list[str]:
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=ANSWER_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        reason = getattr(error, "strerror", "no answer")
    else:
        if done.returncode == 0 or "Invalid job id" in done.stderr:  # that is the answer for one forgotten job
            return done.stdout.splitlines()
        reason = " ".join(done.stderr.split())
    raise NoAnswer(f"{command[0]} has failed ({reason}), so jobs may still be queued: use a host that reaches Slurm")
