"""Runs simulated trials in parallel: in a process for each core, or through a launcher of Hydra."""

import multiprocessing
import pickle
import signal
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from concurrent.futures.process import BrokenProcessPool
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

from hardware.real.signals import deaf
from harness.commands.tune.executing import run_trial
from harness.environment.parent import die_with_parent
from harness.environment.system import pin
from harness.errors import UserError
from harness.settings.folders import CONF
from harness.settings.mistakes import MISTAKES, sentence
from harness.tuning.trials import Result, Trial

Pool = Callable[[Sequence[Trial]], Iterator[tuple[Trial, Result]]]  # yields trials as they end


def here(trials: Sequence[Trial]) -> Iterator[tuple[Trial, Result]]:
    """Run trials in this process, one after the other."""
    return ((trial, run_trial(trial)) for trial in trials)


@contextmanager
def processes(count: int, cores: Sequence[int]) -> Iterator[Pool]:
    """Yield a pool whose processes start when they get their first trial, and end with the block."""
    if count == 1:
        yield here
        return
    context = multiprocessing.get_context("spawn")
    executor = ProcessPoolExecutor(count, context, _begin, (cores, context.Value("i", 0)))

    def run(trials: Sequence[Trial]) -> Iterator[tuple[Trial, Result]]:
        with deaf():  # a process that starts now also ignores Ctrl-C, so its import of torch is not interrupted
            futures = {executor.submit(run_trial, trial): trial for trial in trials}
        return ((futures[future], future.result()) for future in as_completed(futures))

    try:
        yield run
    except BrokenProcessPool as error:
        raise UserError("a process of the tuning has died: if memory has run out, resume it with --jobs 1") from error
    finally:
        for process in [*(executor._processes or {}).values()]:
            process.kill()
        executor.shutdown(cancel_futures=True)


def _begin(cores: Sequence[int], count: "multiprocessing.sharedctypes.Synchronized[int]") -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent ends its workers
    torch.set_num_threads(1)
    die_with_parent()
    with count.get_lock():  # give each process its own core, since a simulation stays on the core where it begins
        pin({cores[count.value % len(cores)]})
        count.value += 1


def launcher(overrides: Sequence[str], folder: Path) -> Pool:
    """Return a pool that gives each trial to a launcher of Hydra as a job.

    Args:
        overrides: the overrides of Hydra's own section, such as hydra/launcher=joblib.
        folder: the folder for the jobs' files.

    Raises:
        UserError: if Hydra refuses the overrides.
    """
    setup_globals()
    loader = ConfigLoaderImpl(create_config_search_path(str(CONF)))
    try:
        config = loader.load_configuration(
            "config", [*overrides, "hydra.sweep.subdir=${hydra.job.num}"], RunMode.MULTIRUN
        )
    except MISTAKES as error:
        raise UserError(sentence(error, overrides)) from error

    def run(trials: Sequence[Trial]) -> Iterator[tuple[Trial, Result]]:
        folder.mkdir(exist_ok=True)
        own = Path(mkdtemp(dir=folder)).absolute()
        (own / "trials.pickle").write_bytes(pickle.dumps([*trials]))
        with read_write(config.hydra), open_dict(config.hydra):
            config.hydra.sweep.dir = str(own)
        context = HydraContext(config_loader=loader, callbacks=Callbacks())
        task = partial(_job, own / "trials.pickle")
        started = Plugins.instance().instantiate_launcher(hydra_context=context, task_function=task, config=config)
        place = f"hydra.sweep.dir='{own}'"
        returned = started.launch([[f"+trial={number}", place] for number in range(len(trials))], initial_job_idx=0)
        return zip(trials, (each.return_value for each in returned), strict=True)

    return run


def _job(path: Path, config: DictConfig) -> Result:
    return run_trial(pickle.loads(path.read_bytes())[config.trial])
