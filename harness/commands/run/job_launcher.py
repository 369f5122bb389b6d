"""Launches the jobs of a sweep in a process of the pool, as Hydra's basic launcher does in the sweep's process.

Nothing of the user's is pickled. The process composes each job anew, and so imports the user's modules itself.
"""

import sys
import traceback

import torch
from hydra import version
from hydra._internal.callbacks import Callbacks
from hydra._internal.config_loader_impl import ConfigLoaderImpl
from hydra.core.config_loader import ConfigLoader
from hydra.core.plugins import Plugins
from hydra.core.utils import JobReturn, JobRuntime, run_job, setup_globals
from hydra.types import HydraContext, TaskFunction
from omegaconf import DictConfig, OmegaConf, open_dict

from harness.commands.run.callbacks import Report
from harness.commands.sweeps.plan import SweepJob
from harness.environment.user_signals import as_sigterm
from harness.runner.data_turns import take_turn


class JobLauncher:
    """Holds the state of the sweep's process that its jobs need, and runs a job when it is called.

    Args:
        sweep: the configuration of the sweep itself.
        loader: composes the configuration of a job.
        task: the function that runs a job; None for `main` of run.py, which `multiprocessing` imports again.
    """

    def __init__(self, sweep: DictConfig, loader: ConfigLoader, task: TaskFunction | None = None) -> None:
        self._task = task
        self._hydra = OmegaConf.to_container(sweep.hydra)
        self._resolver_cache = OmegaConf.get_cache(sweep)  # it has the time in the name of the sweep's folder
        self._search_path = loader.get_search_path()
        self._name = JobRuntime.instance().get("name")
        self._version_base = str(version.getbase())
        self._hands_on = Report.hands_on

    def __call__(self, job: SweepJob) -> JobReturn:
        """Compose a job, and run it in this process."""
        with as_sigterm():
            torch.set_num_threads(1)
            version.setbase(self._version_base)
            setup_globals()
            Plugins.instance()  # this registers the sources of configurations
            JobRuntime.instance().set("name", self._name)
            Report.hands_on = self._hands_on
            sweep = OmegaConf.create({"hydra": self._hydra})
            OmegaConf.set_cache(sweep, self._resolver_cache)
            loader = ConfigLoaderImpl(self._search_path)
            with take_turn("compose"):  # this imports the modules that register resolvers or structured configs
                config = loader.load_sweep_config(sweep, job.for_launcher())
            with open_dict(config):
                config.hydra.job.id = job.number
                config.hydra.job.num = job.number
            context = HydraContext(config_loader=loader, callbacks=Callbacks())
            task = self._task or sys.modules["__main__"].main
            returned = run_job(task, config, "hydra.sweep.dir", "hydra.sweep.subdir", context)
        error = returned._return_value
        if isinstance(error, Exception):  # a pickle keeps an error's notes, but neither its traceback nor its cause
            error.add_note(f"In the job's process:\n{''.join(traceback.format_exception(error))}")
        returned.cfg = None  # the configurations may have classes that cannot be pickled
        returned.hydra_cfg = None
        return returned
