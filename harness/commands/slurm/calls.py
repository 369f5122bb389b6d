"""Calls functions in jobs of Slurm, and returns their results. The jobs are cancelled if this process stops waiting."""

import os
import signal
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

lazy from submitit.core.utils import UncompletedJobError  # an optional package

from harness.commands.slurm import states
from harness.commands.slurm.submitting import TIME_LIMIT, QueueFull, defer_signals, handle_signal, submit
from harness.environment.interrupts import interrupt
from harness.environment.user_signals import as_sigterm
from harness.errors import TwinclockError, UserError, WorkerFailed
from harness.settings.folders import shown
from harness.terminal.console import Terminal


class JobLost(WorkerFailed):
    """A job has ended without a result."""


def call_in_jobs(settings: Mapping[str, Any], functions: Sequence[Callable[[], Any]]) -> Generator[tuple[int, Any]]:
    """Call each function in a job with these settings, and yield its index and its result as soon as it has ended.

    The jobs that do not fit into Slurm's queue are submitted when the others have ended.

    Raises:
        TwinclockError: the first failure, once all other results have been yielded.
    """
    waiting: dict[int, Any] = {}
    failures = []
    unsubmitted = {index: partial(_call, function) for index, function in enumerate(functions)}
    with handle_signal(signal.SIGHUP, interrupt):
        try:
            while unsubmitted:
                try:
                    with defer_signals():
                        waiting.update(zip(unsubmitted, submit(settings, list(unsubmitted.values())), strict=True))
                except QueueFull as full:
                    if not waiting:
                        raise UserError(f"{full}: repeat the command when one of them has ended") from full
                unsubmitted = {index: function for index, function in unsubmitted.items() if index not in waiting}
                for index, result in _collect_results(waiting):
                    if isinstance(result, TwinclockError):
                        failures.append(result)
                    else:
                        yield index, result
        finally:
            states.cancel_jobs([job.job_id for job in waiting.values()])
    if failures:
        raise failures[0]


def _collect_results(waiting: dict[int, Any]) -> Iterator[tuple[int, Any]]:
    """Remove each job from `waiting` when it has ended, and yield its index with its result or its error."""
    Terminal().say(f"waiting for Slurm: {', '.join(job.job_id for job in waiting.values())}")
    for job_states in states.keep_asking(
        lambda: states.ask_states([job.job_id for job in waiting.values()], os.getuid()),
        lambda: all(job.paths.result_pickle.exists() for job in waiting.values()),
    ):
        for index, job in list(waiting.items()):
            if job_states is not None and not job_states[job.job_id].is_alive:
                yield index, _read_result(waiting.pop(index), job_states[job.job_id])
        if not waiting:
            return


def _call(function: Callable[[], Any]) -> Any:
    """Call a function inside its job on Slurm. Our errors are returned instead of raised."""
    signal.signal(signal.SIGTERM, interrupt)  # submitit would ignore scancel until Slurm kills the job
    try:
        with as_sigterm():
            return function()
    except UncompletedJobError:
        return JobLost(f"a job has no result, since {TIME_LIMIT}")
    except TwinclockError as error:  # submitit would keep only its traceback
        return error


def _read_result(job: Any, state: states.JobState) -> Any:
    if state.text.startswith("COMPLETED") or job.paths.result_pickle.exists():
        # Unlike `result`, this needs no sacct. It waits some seconds for a file that a network has yet to show.
        outcome, result = job._get_outcome_and_result()
        if outcome == "success":
            return result
    return JobLost(f"Slurm's job {job.job_id} is lost: {state.text}; its logs are in {shown(job.paths.folder)}")
