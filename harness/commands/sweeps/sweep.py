"""Runs the jobs of a sweep with one of Hydra's launchers, and skips refused and finished jobs."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

from hydra.core.config_loader import ConfigLoader
from hydra.core.utils import JobReturn
from hydra.plugins.launcher import Launcher
from omegaconf import DictConfig, OmegaConf

from hardware.real.cores.idle_cores import choose_job_cpus
from harness.calibration.in_use import share_calibration
from harness.commands.job_server import wait_for_job_server
from harness.commands.sweeps import journal, shared_training
from harness.commands.sweeps.changed_files import explain_changed_files
from harness.commands.sweeps.cores import choose_cores, find_overwritten_file
from harness.commands.sweeps.job import is_local
from harness.commands.sweeps.job_progress import JobWatcher
from harness.commands.sweeps.journal import EndedJob
from harness.commands.sweeps.launchers import is_slurm
from harness.commands.sweeps.lines import print_job
from harness.commands.sweeps.plan import SweepJob, choices, plan
from harness.commands.sweeps.resume import begin, extend, how_to_continue
from harness.commands.sweeps.saved import HYDRA_FILE, SavedJob, SavedSweep
from harness.commands.sweeps.siblings import drop_seed
from harness.commands.sweeps.side_by_side import LaunchJob, run_side_by_side
from harness.commands.sweeps.slurm_journal import read_cluster, settle_sweep
from harness.commands.sweeps.tape_folder import offer_tape_folder, open_tape_folder
from harness.commands.sweeps.twin_steps import time_twins
from harness.compare.text.sentences import counted
from harness.errors import UserError, WorkerFailed, require
from harness.records.record import Record
from harness.runner.rates.in_sweeps import write_starts
from harness.runner.resume.lock import lock_folder
from harness.settings.folders import shown
from harness.settings.varied import parsed, settings_of
from harness.terminal.console import Terminal
lazy from harness.commands.sweeps.on_slurm import SlurmSweep  # other sweeps need none of it


def sweep(
    config: DictConfig,
    loader: ConfigLoader,
    launcher: Launcher,
    overrides: Sequence[str],
    at_once: int | None,
    arguments: Sequence[str] = (),
    launch_job: LaunchJob | None = None,
    holds_devices: bool = False,
) -> list[JobReturn]:
    """Run all jobs that can run and have not finished; return the launcher's results.

    Args:
        config: the configuration of the sweep itself.
        at_once: the number of jobs to pass to the launcher at a time; None for all.
        arguments: the command line as it was typed, which is saved for `resume=`.
        launch_job: runs a job in another process, beside others; None if all jobs go to the launcher.
        holds_devices: whether this process has kept the GPUs for some jobs, so that simulated ones need another.

    Raises:
        UserError: if no job can run, the folder has another sweep, or this one lacks its jobs or is still running.
        KeyboardInterrupt: with the command that continues the sweep.
    """
    require(at_once is None or at_once > 0, "hydra.sweeper.max_batch_size", "must be > 0 or null", at_once)
    n_jobs = config.hydra.sweeper.get("n_jobs")
    is_count = n_jobs is None or (type(n_jobs) is int and n_jobs > 0)
    require(is_count, "hydra.sweeper.n_jobs", "must be > 0, or null for the free cores", n_jobs)
    shared_training.read_setting(config)  # this refuses a wrong value before the folder exists
    directory = Path(config.hydra.sweep.dir)
    continues = config.hydra.sweeper.resume
    with ExitStack() as lock:  # a resumed sweep locks its folder before planning, and a new one once the folder exists
        if continues:
            lock.enter_context(lock_folder(directory, "sweep"))
        saved = SavedSweep.read(directory) if continues else None
        calibrate = lock.enter_context(share_calibration(directory))
        jobs = plan(config, loader, overrides, saved)
        if launch_job is not None:
            wait_for_job_server()
        if not continues:
            begin(directory, arguments, continues=False, jobs=_describe_jobs(jobs))
            lock.enter_context(lock_folder(directory, "sweep"))
        _check_cluster(config, directory)
        finished = _find_finished(directory, jobs)
        if not is_slurm(config.hydra):  # there, the jobs are listed as soon as they are submitted
            Terminal().say(f"{counted(len(jobs), 'job')} in {shown(directory)}")
        has_new_jobs = any(job.is_new for job in jobs)
        if saved is not None and (not saved.is_repeated_by(overrides) or has_new_jobs):
            _extend(saved, arguments, jobs, finished)
        elif saved is not None and is_slurm(config.hydra):
            extend(saved, arguments, _describe_jobs(jobs))  # so that a later `resume=` keeps this launcher and nodes
        OmegaConf.save(config, directory / HYDRA_FILE)
        _list_starts(directory, jobs)
        finished_folders = [directory / ended.folder for ended in finished.values()]
        if note := explain_changed_files(finished_folders, _read_runs_dir(config)):
            Terminal().say(f"note: {note}")
        if not is_slurm(config.hydra):  # there, a job calibrates
            calibrate()
        return _launch_jobs(config, loader, launcher, launch_job, jobs, at_once, finished, holds_devices)


def _check_cluster(config: DictConfig, directory: Path) -> None:
    """Record the jobs that Slurm has lost. Refuse another launcher while jobs remain there; note a change of nodes."""
    job_ids = settle_sweep(directory)
    if job_ids and not is_slurm(config.hydra):
        if cluster := read_cluster(directory):
            job_ids.insert(0, f"--clusters={cluster}")
        fix = f"wait for them with hydra/launcher=submitit_slurm, or end them with `scancel {' '.join(job_ids)}`"
        raise UserError(f"resume={shown(directory)} names a sweep that still has jobs on Slurm: {fix}")
    if (directory / HYDRA_FILE).is_file() and is_slurm(config.hydra):
        before = OmegaConf.select(OmegaConf.load(directory / HYDRA_FILE), "hydra.launcher.nodes")
        now = config.hydra.launcher.nodes
        if before not in (None, now):
            Terminal().say(f"note: hydra.launcher.nodes was {before}, and is {now}: each number of hosts has its rows")


def _list_starts(directory: Path, jobs: Sequence[SweepJob]) -> None:
    """Tell the jobs that search how many rows there are, and which kinds of job compete for a target."""
    ordered = sorted(jobs, key=lambda job: sorted(job.overrides))  # whatever order the values were typed in
    entries = dict(job.start for job in ordered if job.start is not None)
    rows = {drop_seed(job.overrides) for job in jobs if job.start is not None}
    if rows:
        write_starts(directory, len(rows), entries)


def _describe_jobs(jobs: Sequence[SweepJob]) -> list[SavedJob]:
    return [SavedJob(job.overrides, job.folder) for job in jobs]


def _read_runs_dir(config: DictConfig) -> Path:
    return Path(str(OmegaConf.select(config, "runs_dir", default="runs", throw_on_resolution_failure=False)))


def _find_finished(directory: Path, jobs: Sequence[SweepJob]) -> dict[int, EndedJob]:
    """Return the finished jobs by their numbers, each with the label that it has in the present command.

    Raises:
        UserError: if one of the other jobs is still running.
    """
    entries = journal.read(directory)
    finished = {}
    for job in jobs:
        if job.number in entries and entries[job.number].status == "finished":
            finished[job.number] = replace(entries[job.number], label=job.label)
        elif job.number in entries and entries[job.number].job_id:
            continue  # Slurm has told whether it runs
        elif (directory / job.folder).is_dir():  # a launcher's job may outlive the command that has started it
            with lock_folder(directory / job.folder, "job"):  # raises if a running job holds the lock
                pass
    return finished


def _extend(
    saved: SavedSweep, arguments: Sequence[str], jobs: Sequence[SweepJob], finished: Mapping[int, EndedJob]
) -> None:
    """Save the larger command, and the labels that the finished jobs have in it."""
    extend(saved, arguments, _describe_jobs(jobs))
    for number, ended in journal.read(saved.directory).items():
        if finished.get(number, ended) != ended:
            journal.add(saved.directory, finished[number])
    num_earlier = sum(not job.is_new for job in jobs)
    if num_earlier < len(jobs):
        Terminal().say(f"note: the sweep in {shown(saved.directory)} grows from {num_earlier} to {len(jobs)} jobs")


def _report_skipped_jobs(config: DictConfig, jobs: Sequence[SweepJob], finished: Mapping[int, EndedJob]) -> None:
    directory = Path(config.hydra.sweep.dir)
    for job in jobs:
        if job.number in finished:
            print_job(directory, finished[job.number].again(), config.hydra.callbacks.report.width)
        elif job.refusal:
            _refuse(config, job)


def _launch_jobs(
    config: DictConfig,
    loader: ConfigLoader,
    launcher: Launcher,
    launch_job: LaunchJob | None,
    jobs: Sequence[SweepJob],
    at_once: int | None,
    finished: Mapping[int, EndedJob],
    holds_devices: bool,
) -> list[JobReturn]:
    """Run the jobs that are left. Slurm gets them all; otherwise a pool takes those it can, and `launcher` the rest."""
    directory = Path(config.hydra.sweep.dir)
    _report_skipped_jobs(config, jobs, finished)
    left = [job for job in jobs if job.number not in finished and not job.refusal]
    returned: list[JobReturn] = []
    trainings = {job.number: job.training for job in left}
    train_once = shared_training.read_setting(config)
    keys = shared_training.group_jobs(trainings, train_once)  # by number, for the jobs that share a training
    if is_slurm(config.hydra):
        with _suggest_resume(directory), offer_tape_folder(directory, keys):
            SlurmSweep(config, launcher).run(jobs, left, at_once)
        return []
    with _suggest_resume(directory), open_tape_folder(directory, keys):
        cores = [] if launch_job is None else _choose_pool_cores(config, left, at_once)
        if cores or not is_local(config.hydra):  # a launcher may run jobs side by side too
            left = time_twins(config, loader, left)
        pooled = [job for job in left if not job.runs_alone]
        if launch_job is not None and cores and pooled:
            order = shared_training.order_jobs([job.number for job in pooled], keys, len(cores))
            returned += run_side_by_side(config, launch_job, pooled, cores, order)
            left = [job for job in left if job.runs_alone]
        # If this process has kept the GPUs, the jobs that need none run in another one, one after the other.
        without_gpus = [job for job in left if job.avoids_devices]
        needs_other_process = without_gpus and holds_devices
        if launch_job is not None and needs_other_process and not find_overwritten_file():
            returned += run_side_by_side(config, launch_job, without_gpus, choose_job_cpus(1))
            left = [job for job in left if not job.avoids_devices]
        with _print_remote_jobs(config), _explain_lost_process(directory):
            while left:
                batch = left[:at_once]
                left = left[len(batch) :]
                returned += launcher.launch([job.for_launcher() for job in batch], initial_job_idx=batch[0].number)
    if train_once == "auto":
        note = shared_training.suggest_setting(directory, trainings, len(cores) or 1)
        if note:
            Terminal().say(f"note: {note}")
    for job_return in returned:
        _ = job_return.return_value  # raises the job's error, if the user asked for tracebacks
    return returned


def _choose_pool_cores(config: DictConfig, jobs: Sequence[SweepJob], at_once: int | None) -> list[int]:
    """Return the cores on which some of these jobs run side by side; none if all have to run in turn."""
    cores = choose_cores(config, sum(not job.runs_alone for job in jobs))[:at_once]
    if len(cores) < 2:
        return []
    if file := find_overwritten_file():
        fix = 'open it with "a" to let them run side by side'
        Terminal().say(f'note: jobs run in turn, since your code keeps {file} open with the mode "w": {fix}')
        return []
    return cores


def _refuse(config: DictConfig, job: SweepJob) -> None:
    """Report a job that cannot run, in its folder and on the console."""
    directory = Path(config.hydra.sweep.dir)
    folder = directory / job.folder
    folder.mkdir(parents=True, exist_ok=True)
    if choices(config, job.overrides)["tracking"] != "none":
        Record(folder).refuse(settings_of(parsed(job.overrides)), job.refusal)
    ended = EndedJob(job.number, job.label, job.folder, "refused", 0.0, job.refusal)
    journal.add(directory, ended)
    print_job(directory, ended, config.hydra.callbacks.report.width)


@contextmanager
def _print_remote_jobs(config: DictConfig) -> Iterator[None]:
    """Print the progress and the ends of jobs that run in other processes, while the block runs."""
    if is_local(config.hydra):
        yield
        return
    directory = Path(config.hydra.sweep.dir)
    width = config.hydra.callbacks.report.width
    watcher = JobWatcher(config.hydra.callbacks.report, Terminal())

    def print_end(ended: EndedJob) -> None:
        watcher.show_announcement()  # that of a quick job must come before its end
        print_job(directory, ended, width)

    with journal.followed(directory, print_end), watcher.watch():
        yield


@contextmanager
def _explain_lost_process(directory: Path) -> Iterator[None]:
    """Turn the error with which joblib or `submitit_local` gives up after a killed job into one sentence."""
    try:
        yield
    except Exception as error:
        if type(error).__name__ not in ("TerminatedWorkerError", "UncompletedJobError"):  # the packages are optional
            raise
        cause = "the process of a job was killed, perhaps for lack of memory, and hydra/launcher has given up"
        raise WorkerFailed(f"{cause}; {how_to_continue(directory)}") from error


@contextmanager
def _suggest_resume(directory: Path) -> Iterator[None]:
    try:
        yield
    except KeyboardInterrupt as interrupt:
        when = str(interrupt) or "in mid-sweep"
        raise KeyboardInterrupt(f"{when}\n{how_to_continue(directory)}") from interrupt
