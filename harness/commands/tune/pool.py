"""Runs trials in parallel: in a process for each core, or through a launcher of Hydra."""

import pickle
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import mkdtemp

import torch
from hydra._internal.callbacks import Callbacks
from hydra._internal.config_loader_impl import ConfigLoaderImpl
from hydra._internal.utils import create_config_search_path
from hydra.core.plugins import Plugins
from hydra.core.utils import setup_globals
from hydra.types import HydraContext, RunMode
from omegaconf import DictConfig, open_dict, read_write

from hardware.real.cores.idle_cores import choose_job_cpus
from harness.commands.job_server import start_job_server
from harness.commands.tune.executing import run_case
from harness.environment.process_pool import ProcessPool
from harness.environment.sizes import PROCESSES, check_on_cores
from harness.errors import UserError, require
from harness.settings.arguments import read_setting_key
from harness.settings.folders import CONF
from harness.settings.mistakes import MISTAKES, sentence
from harness.tuning.trials import Result, Trial

Pool = Callable[[Sequence[Trial]], Iterator[tuple[Trial, Result]]]  # yields trials as they end
JOBS = "hydra.sweeper.n_jobs"
_DIED = "a process of the tuning {}: if memory has run out, resume it with --jobs 1"


def here(trials: Sequence[Trial]) -> Iterator[tuple[Trial, Result]]:
    """Run trials in this process, one after the other."""
    return ((trial, run_case(trial)) for trial in trials)


@contextmanager
def processes(count: int) -> Iterator[Pool]:
    """Yield a pool whose processes start when they get their first trial, and end with the block."""
    if count == 1:
        yield here
        return
    cores = choose_job_cpus(count)
    with ProcessPool(_run_on_one_thread, cores=cores, context=start_job_server(), death_message=_DIED) as pool:
        yield pool.run_unordered


def _run_on_one_thread(trial: Trial) -> Result:
    torch.set_num_threads(1)
    return run_case(trial)


def read_hydra_settings(overrides: Sequence[str]) -> tuple[list[str], int | None]:
    """Return the overrides of Hydra's section that need its launcher, and the value of `hydra.sweeper.n_jobs`.

    Raises:
        UserError: if Hydra refuses the overrides.
    """
    if not overrides:
        return [], None
    _, config = compose_launcher(overrides)
    num_jobs = config.hydra.sweeper.get("n_jobs")
    of_launcher = [override for override in overrides if read_setting_key(override) != JOBS]
    if num_jobs is not None:
        require(isinstance(num_jobs, int) and num_jobs >= 1, JOBS, "must be a whole number from 1, or null", num_jobs)
        check_on_cores(PROCESSES, num_jobs, JOBS, "lower it")
    return of_launcher, num_jobs


def launcher(overrides: Sequence[str], folder: Path) -> Pool:
    """Return a pool that gives each trial to a launcher of Hydra as a job.

    Args:
        overrides: the overrides of Hydra's own section, such as hydra/launcher=joblib.
        folder: the folder for the jobs' files.

    Raises:
        UserError: if Hydra refuses the overrides.
    """
    loader, config = compose_launcher(overrides)

    # A launcher returns no result before its last job has ended, so an interrupt leaves the others only in files.
    saved: dict[Trial, Result] = dict(pickle.loads(file.read_bytes()) for file in folder.glob("*/result-*.pickle"))

    def run(trials: Sequence[Trial]) -> Iterator[tuple[Trial, Result]]:
        missing = []
        for trial in trials:
            result = saved.get(trial)
            if result is not None and (not result.record or Path(result.record, "summary.json").exists()):
                yield trial, result
            else:
                missing.append(trial)
        if missing:
            yield from launch(missing)

    def launch(trials: Sequence[Trial]) -> Iterator[tuple[Trial, Result]]:
        """Launch a job for each trial. The trials are pickled into one file, and a job gets only its trial's index."""
        folder.mkdir(exist_ok=True)
        batch_folder = Path(mkdtemp(dir=folder)).absolute()
        (batch_folder / "trials.pickle").write_bytes(pickle.dumps(list(trials)))
        with read_write(config.hydra), open_dict(config.hydra):
            config.hydra.sweep.dir = str(batch_folder)
        context = HydraContext(config_loader=loader, callbacks=Callbacks())
        task = partial(_run_job, batch_folder / "trials.pickle")
        started = Plugins.instance().instantiate_launcher(hydra_context=context, task_function=task, config=config)
        place = f"hydra.sweep.dir='{batch_folder}'"
        returned = started.launch([[f"+trial={number}", place] for number in range(len(trials))], initial_job_idx=0)
        return zip(trials, (job.return_value for job in returned), strict=True)

    return run


def compose_launcher(overrides: Sequence[str]) -> tuple[ConfigLoaderImpl, DictConfig]:
    """Return Hydra's loader, and the configuration with overrides of Hydra's own section. Mistakes raise UserError."""
    setup_globals()
    loader = ConfigLoaderImpl(create_config_search_path(str(CONF)))
    arguments = [*overrides, "hydra.sweep.subdir=${hydra.job.num}"]
    try:
        return loader, loader.load_configuration("config", arguments, RunMode.MULTIRUN)
    except MISTAKES as error:
        raise UserError(sentence(error, overrides)) from error


def _run_job(path: Path, config: DictConfig) -> Result:
    trial = pickle.loads(path.read_bytes())[config.trial]
    result = run_case(trial)
    unfinished = path.with_name(f"unfinished-{config.trial}")
    unfinished.write_bytes(pickle.dumps((trial, result)))
    unfinished.replace(path.with_name(f"result-{config.trial}.pickle"))
    return result
