"""Asks Slurm about jobs, and cancels them. This module imports nothing heavy.

`squeue` decides whether a job is alive, since it needs no accounting database. `sacct` only adds how a job has ended
once `squeue` has forgotten it.
"""

import subprocess
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from typing import NamedTuple, TypeVar

from harness.errors import UserError
from harness.terminal.console import Terminal

ANSWER_S = 120.0  # the longest wait for one of Slurm's commands
SHORTEST_PAUSE_S = 1.0
LONGEST_PAUSE_S = 30.0  # between two questions to Slurm, whose controller serves all users
_ENDS = {"COMPLETED", "FAILED", "CANCELLED", "TIMEOUT", "OUT_OF_MEMORY"}
_ENDS |= {"BOOT_FAIL", "DEADLINE", "NODE_FAIL", "PREEMPTED"}
FORGOTTEN = "no longer in the queue"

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
        # A cancelled job keeps the reason for which it was waiting, which would read as the cause.
        has_reason = reason != "None" and (name != "CANCELLED" or reason == "DependencyNeverSatisfied")
        states[job_id] = State(name not in _ENDS, f"{name} ({reason})" if has_reason else name)
    if not states.keys() >= {*job_ids}:
        with suppress(NoAnswer):
            for line in _call("sacct", "--parsable2", "--format=JobID,State", arrays):
                job_id, name, *_ = line.split("|")
                states.setdefault(job_id, State(False, name))
    return {job_id: states.get(job_id, State(False, FORGOTTEN)) for job_id in job_ids}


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
