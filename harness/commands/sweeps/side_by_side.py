"""Runs the simulated jobs of a sweep side by side, in a pool of processes.

Virtual times do not depend on the host, so these jobs have the records that they would have in turn. Each process
imports the user's code itself, and the first job prepares the data while the others wait. A job that another program
kills fails, and the sweep goes on. A killed trial ends its tuning, which can be resumed.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from hydra.core.utils import JobReturn
from omegaconf import DictConfig
from rich.console import Console

from harness.commands.job_server import start_job_server
from harness.commands.sweeps import journal
from harness.commands.sweeps.job_progress import JobWatcher
from harness.commands.sweeps.journal import EndedJob
from harness.commands.sweeps.lines import print_job
from harness.commands.sweeps.plan import SweepJob
from harness.environment.process_pool import ProcessDied, ProcessPool
from harness.records.record import Record, has_run
from harness.terminal.console import Terminal
from harness.terminal.progress import Progress

LaunchJob = Callable[[SweepJob], JobReturn]

STOP_S = 30.0  # the time that interrupted jobs get to write their records
SAVE_S = 3600.0  # that time for a job that runs alone, which may have to finish a step and save a checkpoint
_DIED = "its process {}: see its log.txt, or resume the sweep with hydra.sweeper.n_jobs=1 if memory has run out"


def run_side_by_side(
    config: DictConfig, launch_job: LaunchJob, jobs: Sequence[SweepJob], cores: list[int], order: Sequence[int] = ()
) -> list[JobReturn]:
    """Run jobs on these cores, print a line for each in order, and return the results of those that did not die.

    Args:
        order: the numbers of the jobs in the order in which they begin, if that is another one.
    """
    directory = Path(config.hydra.sweep.dir)
    returned: list[JobReturn] = []
    console = Terminal()
    progress = Progress(console if console.is_interactive else Console(quiet=True))
    show_in_bar = progress.show_detail if console.is_interactive else None
    watcher = JobWatcher(config.hydra.callbacks.report, console, show_in_bar)
    title = f"simulating up to {len(cores)} jobs at once" if len(cores) > 1 else "simulating"
    stop_s = SAVE_S if any(job.runs_alone for job in jobs) else STOP_S
    with (
        ProcessPool(launch_job, cores=cores, context=start_job_server(), death_message=_DIED) as pool,
        _pass_on_interrupt(pool, stop_s),
        progress.phase(title, len(jobs), of="jobs", rate="") as update,
        watcher.watch(),
    ):
        update(0)
        by_number = {job.number: job for job in jobs}
        results = {number: pool.run_in_order([by_number[number]]) for number in order or by_number}  # queues all jobs
        for num_ended, job in enumerate(jobs, start=1):
            try:
                returned.append(next(results[job.number]))
            except ProcessDied as death:
                _record_death(directory, job, death)
            watcher.show_announcement()  # that of a quick job must come before its end
            if ended := journal.read(directory).get(job.number):
                print_job(directory, ended, config.hydra.callbacks.report.width, console)
            update(num_ended)
    if pool.was_short_of_memory:
        size = f"{pool.peak_bytes / 1e9:.1f} GB"
        console.say(f"note: a job took up to {size}, so some jobs waited for memory while cores were free")
    return returned


def _record_death(directory: Path, job: SweepJob, death: ProcessDied) -> None:
    """Mark a job as failed, in the sweep's journal and in its own record."""
    folder = directory / job.folder
    folder.mkdir(parents=True, exist_ok=True)
    record = Record(folder)
    if has_run(folder) and record.summary()["run/status"] == "running":
        record.finish({}, "failed", str(death))
    journal.add(directory, EndedJob(job.number, job.label, job.folder, "failed", death.took_s, str(death)))


@contextmanager
def _pass_on_interrupt(pool: ProcessPool, stop_s: float) -> Iterator[None]:
    """Pass an interrupt on to the running jobs, which Ctrl-C does not reach and which ignore SIGTERM."""
    try:
        yield
    except KeyboardInterrupt:
        pool.stop_jobs(stop_s)
        raise
