"""Runs the simulated jobs of a sweep side by side, in one forked process for each free core.

Virtual times do not depend on the host, so these jobs have the records that they would have in turn. They run before
all other jobs, since a process that has started real workers or W&B cannot be forked.
"""

import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import psutil
import torch
from hydra.core.utils import JobReturn
from hydra.plugins.launcher import Launcher
from omegaconf import DictConfig
from rich.console import Console

from harness.commands.sweeps import journal
from harness.commands.sweeps.job import is_local
from harness.commands.sweeps.lines import print_job
from harness.commands.sweeps.plan import Job
from harness.environment.claims import share_claims
from harness.environment.limits import cpu_quota, free_bytes
from harness.environment.process_pool import ProcessPool
from harness.environment.system import allowed_cpus, is_linux
from harness.terminal.console import Terminal
from harness.terminal.progress import Progress

BUSY_PERCENT = 50  # a core that other programs use more than this is not free
WATCH_S = 0.1  # the time for which the cores are watched
STOP_S = 30.0  # the time that interrupted jobs get to write their records
_DIED = "a job's process has died: if memory has run out, resume the sweep with hydra.sweeper.n_jobs=1"


def choose_cores(config: DictConfig, jobs: Sequence[Job]) -> list[int]:
    """Return a core for each of these jobs that may run at once; fewer than two if they have to run in turn.

    A chosen launcher decides that by itself. A user's callback may collect results in the process of the sweep.
    """
    wanted = config.hydra.sweeper.get("n_jobs")
    is_ours = is_local(config.hydra) and {*config.hydra.callbacks} == {"report"}
    if not (is_ours and is_linux()) or wanted == 1 or len(jobs) < 2:
        return []
    cores = sorted(allowed_cpus())
    if wanted:
        return [cores[number % len(cores)] for number in range(min(wanted, len(jobs)))]
    busy_percents = psutil.cpu_percent(WATCH_S, percpu=True)
    free = [core for core in cores if core >= len(busy_percents) or busy_percents[core] <= BUSY_PERCENT]
    room = free_bytes() // max(job.shared_bytes or 1 for job in jobs)
    return free[: int(min(len(jobs), room, cpu_quota() or len(free)))]


def run_side_by_side(config: DictConfig, launcher: Launcher, jobs: Sequence[Job], cores: list[int]) -> list[JobReturn]:
    """Run jobs on these cores, print their lines in their order, and return the launcher's results."""
    directory = Path(config.hydra.sweep.dir)

    def launch(job: Job) -> JobReturn:
        torch.set_num_threads(1)
        return launcher.launch([job.for_launcher()], initial_job_idx=job.number)[0]

    returned: list[JobReturn] = []
    console = Terminal()
    progress = Progress(console if console.is_interactive else Console(quiet=True))
    with share_claims(), ProcessPool(launch, cores=cores, death_message=_DIED, start_method="fork") as pool:
        results = pool.run_in_order(jobs)  # this forks all processes, before the progress bar starts its thread
        name = f"simulating {len(cores)} jobs at once"
        with _pass_on_interrupt(pool), progress.phase(name, len(jobs), of="jobs", rate="") as update:
            update(0)
            for job, result in zip(jobs, results, strict=True):
                returned.append(result)
                if ended := journal.read(directory).get(job.number):
                    print_job(directory, ended, config.hydra.callbacks.report.width, console)
                update(len(returned))
    return returned


@contextmanager
def _pass_on_interrupt(pool: ProcessPool) -> Iterator[None]:
    """Let the running jobs end as they would in turn. They ignore SIGINT, which may or may not have reached them."""
    try:
        yield
    except KeyboardInterrupt:
        pool.stop_jobs(signal.SIGUSR1, STOP_S)
        raise
