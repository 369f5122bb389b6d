"""Times the steps of a sweep's twins before any job begins, since only this part of a twin needs idle cores.

A twin here is a simulated job that measures a step on this machine. The times go into the sweep's file of shared steps,
where the jobs find them, also after a resume.
"""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from hydra.core.config_loader import ConfigLoader
from omegaconf import DictConfig

from harness.commands.sweeps.log import LOG, redirect_output
from harness.commands.sweeps.plan import JobChecks, SweepJob
from harness.records.canonical import digest
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.setup import Setup, describe_component
from harness.runner.twin.measuring import add_own_steps
from harness.settings.mistakes import sentence
from harness.terminal.console import Terminal
from harness.terminal.progress import Progress


def time_twins(config: DictConfig, loader: ConfigLoader, jobs: Sequence[SweepJob]) -> list[SweepJob]:
    """Time the steps of the twins among some jobs, and return all jobs. What the timing prints goes to the sweep's log.

    A twin whose step could not be timed will try again and report the reason, so it now has to run alone.
    """
    twins = [job for job in jobs if job.measures_cores and not job.runs_alone]
    if not twins:
        return list(jobs)
    checks = JobChecks(config, loader, is_resumed=False)
    successes: dict[str, bool] = {}
    untimed = set()
    title = "timing the steps of twins, which needs idle cores"
    with Progress(Terminal()).phase(title, len(twins), of="twins", rate="") as update:
        update(0)
        for count, job in enumerate(twins, start=1):
            with redirect_output(Path(config.hydra.sweep.dir, LOG)):
                if not _time_job(checks, job, successes):
                    untimed.add(job.number)
            update(count)
    return [replace(job, runs_alone=True) if job.number in untimed else job for job in jobs]


def _time_job(checks: JobChecks, job: SweepJob, successes: dict[str, bool]) -> bool:
    """Prepare a twin as its run would, and return whether it has all its steps.

    Args:
        successes: the earlier results, by `_identify_twin`. With them, the seeds of a twin load its data only once.
    """
    try:
        with checks.compose([*job.overrides, *job.inherited], job.number) as config:
            setup = build_setup(config)
            key = _identify_twin(setup, job)
            if key in successes:
                return successes[key]
            successes[key] = False
            setup, _ = check_setup(setup)
            successes[key] = not add_own_steps(setup, Progress(Terminal())).scaling.warning
            return successes[key]
    except Exception as error:  # the job will fail in the same way, and record that
        Terminal().say(f"the step of job {job.number} was not timed: {sentence(error)}")
        return False


def _identify_twin(setup: Setup, job: SweepJob) -> str:
    """Return a key that twins share if they have equal components, and equal settings apart from the seed."""
    overrides = [override for override in job.overrides if not override.lstrip("+").startswith("seed=")]
    components = [setup.problem, setup.algorithm, setup.data]
    return digest([overrides, *map(describe_component, components)])
