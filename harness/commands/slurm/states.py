"""Asks Slurm about jobs, and cancels them. This module imports nothing heavy.

`squeue` is asked first, since it needs no accounting database. `sacct` answers for the jobs that it does not list.
"""

import os
import subprocess
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import NamedTuple

from harness.errors import UserError
from harness.terminal.console import Terminal

ANSWER_S = 120.0  # the longest wait for one of Slurm's commands
SHORTEST_PAUSE_S = 1.0
LONGEST_PAUSE_S = 30.0  # between two questions to Slurm, whose controller serves all users
LOOKS = 10  # how often a pause checks whether the jobs' files show their end
_ENDS = {"COMPLETED", "FAILED", "CANCELLED", "TIMEOUT", "OUT_OF_MEMORY"}
_ENDS |= {"BOOT_FAIL", "DEADLINE", "NODE_FAIL", "PREEMPTED"}
FORGOTTEN = "no longer in the queue"


class NoAnswer(UserError):
    """One of Slurm's commands has failed, so nothing is known about the jobs."""


class JobState(NamedTuple):
    """Whether a job waits or runs, and its state in Slurm's words, such as "PENDING (Resources)"."""

    is_alive: bool
    text: str


def ask_states(job_ids: Collection[str], user_id: int) -> dict[str, JobState]:
    """Return the state of each job by its id, or raise `NoAnswer`. Naming the user lessens the controller's load."""
    if not job_ids:
        return {}
    arrays = "--jobs=" + ",".join(sorted({job_id.partition("_")[0] for job_id in job_ids}))  # "7_2" is in array 7
    states = {}
    question = ["squeue", "--noheader", "--array", "--states=all", "--format=%i|%T|%r", arrays]
    lines = _call(*question, f"--user={user_id}")
    listed_ids = {line.partition("|")[0] for line in lines}
    if not listed_ids.issuperset(job_ids):  # ask about all users, since a colleague may have resumed the sweep
        lines = _call(*question)
    for line in lines:
        job_id, name, reason = line.split("|", 2)
        # A cancelled job keeps the reason for which it was waiting, which would read as the cause.
        has_reason = reason != "None" and (name != "CANCELLED" or reason == "DependencyNeverSatisfied")
        states[job_id] = JobState(name not in _ENDS, f"{name} ({reason})" if has_reason else name)
    if any(job_id not in states for job_id in job_ids):  # squeue forgets a job some time after its end
        cluster = os.environ.get("SLURM_CLUSTERS")  # unlike squeue, sacct ignores this variable, and needs a flag
        flags = [arrays, f"--clusters={cluster}"] if cluster else [arrays]
        with suppress(NoAnswer):
            for line in _call("sacct", "--parsable2", "--format=JobID,State", *flags):
                job_id, name, *_ = line.split("|")
                is_alive = name.partition(" ")[0] not in _ENDS  # sacct may write "CANCELLED by 1000"
                # The jobs of an array that have not begun share one line, "7_[2-5]|PENDING". It is stored as "7".
                states.setdefault(job_id.partition("_[")[0], JobState(is_alive, name))
    forgotten = JobState(is_alive=False, text=FORGOTTEN)  # for a job that has no state, and whose array has none either
    return {job_id: states.get(job_id) or states.get(job_id.partition("_")[0], forgotten) for job_id in job_ids}


def cancel_jobs(job_ids: Collection[str]) -> None:
    """Cancel jobs, or raise `NoAnswer`."""
    if job_ids:
        _call("scancel", "--quiet", *job_ids)


def keep_asking[Answer](
    ask: Callable[[], Answer], have_ended: Callable[[], bool] = lambda: False
) -> Iterator[Answer | None]:
    """Yield the result of `ask` for ever, with growing pauses. While it fails, yield None, and print one note.

    Args:
        have_ended: tells from files whether the jobs have ended, which cuts a pause short.
    """
    pause_s = SHORTEST_PAUSE_S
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
        for _ in range(LOOKS):
            time.sleep(pause_s / LOOKS)
            if have_ended():
                break
        pause_s = min(LONGEST_PAUSE_S, 2 * pause_s)


@contextmanager
def set_variables(variables: Mapping[str, str]) -> Iterator[None]:
    """Set environment variables within this block. An empty value removes one, since Slurm would still read it."""
    before = {name: os.environ.pop(name) for name in variables if name in os.environ}
    os.environ.update({name: value for name, value in variables.items() if value})
    try:
        yield
    finally:
        for name in variables:
            os.environ.pop(name, None)
        os.environ.update(before)


def _call(*command: str) -> list[str]:
    # A profile may have filters, such as SQUEUE_PARTITION, that would hide our jobs.
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("SQUEUE_", "SCANCEL_"))}
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=ANSWER_S, check=False, env=variables)
    except (OSError, subprocess.TimeoutExpired) as error:
        reason = getattr(error, "strerror", "no answer")
    else:
        if done.returncode == 0 or "Invalid job id" in done.stderr:  # that is the answer for one forgotten job
            return done.stdout.splitlines()
        reason = " ".join(done.stderr.split())
    raise NoAnswer(f"{command[0]} has failed ({reason}), so jobs may still be queued: use a host that reaches Slurm")
