"""Completes a sweep's journal with what Slurm knows: which jobs wait or run, and which it has lost."""

import os
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from harness.commands.slurm.states import FORGOTTEN, JobState, ask_states, set_variables
from harness.commands.sweeps import journal
from harness.commands.sweeps.journal import EndedJob, Status

SUPPORT = "support"  # the folder in a sweep with the journal and the logs of its calibration and its baselines
CLUSTER = ".slurm_cluster"  # the file in a sweep with the SLURM_CLUSTERS of its jobs; it is empty if that was unset


def read_cluster(directory: Path) -> str:
    """Return the SLURM_CLUSTERS of a sweep's jobs, or that of this shell if the sweep has not recorded it."""
    file = directory / CLUSTER
    return file.read_text(encoding="utf-8") if file.is_file() else os.environ.get("SLURM_CLUSTERS", "")


def ask_about_sweep(directory: Path) -> dict[str, JobState]:
    """Return by Slurm's id the states of a sweep's open jobs, which are those that Slurm may still have. Ask once."""
    jobs = [*journal.read(directory).values(), *journal.read(directory / SUPPORT).values()]
    with set_variables({"SLURM_CLUSTERS": read_cluster(directory)}):
        return ask_states([job.job_id for job in jobs if job.is_open], directory.stat().st_uid)


def read_jobs(directory: Path, states: Mapping[str, JobState]) -> dict[int, EndedJob]:
    """Return a journal with the states that Slurm has reported, in which lost jobs have failed. Nothing is written.

    The journal is read after Slurm's answer, since a job writes its line before Slurm sees its end.
    """
    jobs = journal.read(directory)
    sweep = directory.parent if directory.name == SUPPORT else directory
    for number, job in jobs.items():
        if job.is_open and job.job_id in states:
            jobs[number] = _apply_state(job, states[job.job_id], sweep)
    return jobs


def _apply_state(job: EndedJob, state: JobState, sweep: Path) -> EndedJob:
    """Return an open job's entry as Slurm sees it. If Slurm has ended the job, the entry is failed and settled."""
    if state.is_alive:
        status: Status = "running" if state.text.startswith(("RUNNING", "COMPLETING")) else "queued"
        return replace(job, status=status, result=f"Slurm's job {job.job_id} is {state.text}")
    result = f"Slurm's job {job.job_id} is lost: {state.text}"
    if logs := sorted(sweep.glob(f".submitit/{job.job_id}/*_0_log.*")):  # a job that never began has none
        result += f", see {logs[0].relative_to(sweep)} in the sweep's folder"
    if job.status == "failed":  # the job has given a reason, which may be only a consequence of Slurm's
        is_its_fault = state.text.startswith(("COMPLETED", "FAILED", FORGOTTEN))
        result = job.result if is_its_fault else f"{result}; {job.result}"
    return replace(job, status="failed", result=result, is_settled=True)


def settle_sweep(directory: Path) -> list[str]:
    """Write the lost jobs of a sweep into its journals, and return the ids of those that are alive."""
    alive = []
    states = ask_about_sweep(directory)
    for folder in (directory, directory / SUPPORT):
        jobs = read_jobs(folder, states)
        for number, written in journal.read(folder).items():
            job = jobs.get(number, written)
            if written.is_open and job.is_settled and job.job_id == written.job_id:
                journal.add(folder, job)
            elif written.is_open:
                alive.append(written.job_id)
    return alive
