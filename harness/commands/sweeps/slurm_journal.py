"""Completes a sweep's journal with what Slurm knows: which jobs wait or run, and which it has lost."""

from dataclasses import replace
from pathlib import Path

from harness.commands.slurm.states import FORGOTTEN, State, ask_states
from harness.commands.sweeps import journal
from harness.commands.sweeps.journal import Ended, Status

SUPPORT = "support"  # the folder in a sweep with the journal and the logs of its calibration and its baselines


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
        is_its_fault = state.text.startswith(("COMPLETED", "FAILED", FORGOTTEN))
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
