"""The sweeper of `twinclock run -m`, and its launcher for Slurm. Hydra only finds them in the package `hydra_plugins`.

Every Hydra application imports this module at its start, and reads all its globals, which would resolve lazy imports.
So the methods import what they need.
"""
# ruff: noqa: PLC0415

from collections.abc import Mapping, Sequence
from typing import Any

from hydra.core.plugins import Plugins
from hydra.core.utils import JobReturn
from hydra.plugins.launcher import Launcher
from hydra.plugins.sweeper import Sweeper
from hydra.types import HydraContext, TaskFunction
from omegaconf import DictConfig


class TwinclockSweeper(Sweeper):
    """Runs every combination of values, like Hydra's own sweeper, except jobs that are refused or have finished.

    Args:
        max_batch_size: the number of jobs that the launcher gets at a time; None for all.
        params: overrides beside those of the command line, such as {"seed": "0,1,2"}.
        resume: whether the folder holds a sweep to continue or to extend.
        n_jobs: the most simulated jobs that run at once; None for one on each free core.
        only_like: the numbers of the jobs that an extension repeats with further seeds; None to add all new jobs.
        train_once: whether jobs that differ only in their timing share one training; "auto" if all code is built in.
    """

    def __init__(
        self,
        max_batch_size: int | None,
        params: Mapping[str, str] | None,
        resume: bool,
        n_jobs: int | None = None,
        only_like: Sequence[int] | None = None,
        train_once: bool | str = "auto",
    ) -> None:
        self._max_batch_size = max_batch_size  # the sweep reads the last four arguments from Hydra's configuration
        self._params = params or {}

    def setup(self, *, hydra_context: HydraContext, task_function: TaskFunction, config: DictConfig) -> None:
        """Store Hydra's configuration, and create the launcher."""
        self.hydra_context, self.config = hydra_context, config
        self._task = task_function
        self.launcher = Plugins.instance().instantiate_launcher(
            hydra_context=hydra_context, task_function=task_function, config=config
        )

    def sweep(self, arguments: list[str]) -> Any:
        """Run all jobs of the sweep."""
        from harness.commands.job_server import start_job_server
        from harness.commands.run.callbacks import Report
        from harness.commands.run.hydra_main import run_task
        from harness.commands.sweeps.cores import may_run_side_by_side
        from harness.environment.importing import import_without_collecting
        from harness.hidden_devices import are_devices_hidden, keeps_devices

        assert self.launcher is not None and self.config is not None and self.hydra_context is not None
        config = self.config
        task = run_task if self._task is run_task else None  # None in a user's Hydra application
        holds_devices = Report.owns_process and not are_devices_hidden() and not keeps_devices()
        is_side_by_side = may_run_side_by_side(config, is_our_task=task is not None, holds_devices=holds_devices)
        if is_side_by_side:
            start_job_server()
        import_without_collecting("harness.commands.sweeps.sweep")
        from harness.commands.run.job_launcher import JobLauncher
        from harness.commands.sweeps.saved import list_params
        from harness.commands.sweeps.sweep import sweep

        overrides = [*list_params(self._params), *arguments]
        loader = self.hydra_context.config_loader
        launch_job = JobLauncher(config, loader, task) if is_side_by_side else None
        return sweep(
            config, loader, self.launcher, overrides, self._max_batch_size, Report.arguments, launch_job, holds_devices
        )


class JournalledLauncher(Launcher):
    """Replaces `submitit_slurm` under another sweeper, such as Optuna's.

    Hydra's own launcher records no ids, and ends the search with a traceback if one job is lost.
    """

    def __init__(self, settings: Mapping[str, Any]) -> None:
        from hydra_plugins.hydra_submitit_launcher.submitit_launcher import SlurmLauncher

        self._launcher = SlurmLauncher(**settings)

    def setup(self, *, hydra_context: HydraContext, task_function: TaskFunction, config: DictConfig) -> None:
        """Set up Hydra's launcher, which each job calls."""
        self._launcher.setup(hydra_context=hydra_context, task_function=task_function, config=config)

    def launch(self, job_overrides: Sequence[Sequence[str]], initial_job_idx: int) -> Sequence[JobReturn]:
        """Run some jobs, and return their objectives."""
        from harness.commands.sweeps.on_slurm import launch_trials

        return launch_trials(self._launcher, job_overrides, initial_job_idx)
