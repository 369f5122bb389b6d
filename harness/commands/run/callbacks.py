"""Hydra callbacks that print the error of a failed run, and the comparison at the end of a sweep."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

from hydra.core.global_hydra import GlobalHydra
from hydra.core.override_parser.types import Quote, QuotedString
from hydra.core.utils import JobReturn, JobStatus
from hydra.experimental.callback import Callback
from hydra.types import RunMode
from omegaconf import DictConfig, OmegaConf, open_dict

from harness.commands.sweeps.launchers import is_slurm
from harness.commands.unneeded_devices import hide_devices_from_runs
from harness.records.manifest import new_run_id
from harness.runner.resume.unused_folder import note_new_folders_
from harness.settings.arguments import is_override, of_hydra
from harness.settings.folder_names import list_named_settings
from harness.settings.mistakes import MISTAKES, say, sentence
from harness.settings.varied import parsed, varying
lazy from harness.commands.sweeps import ending, journal, objective  # slow imports, unlike --help
lazy from harness.runner.building.folder_name import name_folder_  # slow imports, unlike --help


class Report(Callback):
    """Prints the error of a failed run, passes a sweep's settings to its jobs, and prints the sweep's summary.

    Attributes:
        arguments: the command line's arguments, as typed.
        failed: the number of runs that did not finish.
        hands_on: whether a run's error is passed on to Hydra, which raises it with its traceback (HYDRA_FULL_ERROR).
        owns_process: whether the process does nothing but these runs, so that it may hide GPUs that they do not need.
        sweep_folder: the folder of the sweep that has ended, if any.
    """

    arguments: ClassVar[Sequence[str]] = ()
    failed: ClassVar[int] = 0
    hands_on: ClassVar[bool] = False
    owns_process: ClassVar[bool] = False
    sweep_folder: ClassVar[Path | None] = None

    def __init__(
        self,
        directory: str | None = None,
        varies: Sequence[str] = (),
        width: int = 0,
        number: int | None = None,
        command_id: str | None = None,
    ) -> None:
        """Ignore the settings that Hydra passes. Each job of a sweep reads them from `hydra.callbacks.report`."""

    def on_run_start(self, config: DictConfig, **kwargs: Any) -> None:
        """Hide unneeded GPUs, fill in the settings that name the run's folder, and note which folders are new."""
        if self.owns_process:
            hide_devices_from_runs([], lambda _: config)
        if list_named_settings(config, "hydra.run.dir"):
            with suppress(Exception):  # the run builds the same components, and reports the error
                name_folder_(config, "hydra.run.dir")
        with suppress(*MISTAKES):  # Hydra resolves the same name next, and reports the error
            note_new_folders_(config)

    def on_job_end(self, config: DictConfig, job_return: JobReturn, **kwargs: Any) -> None:
        """Print the error of a failed run, after the worker's own traceback. Jobs of a sweep write it to their log."""
        error = job_return._return_value
        if config.hydra.mode != RunMode.RUN or job_return.status is not JobStatus.FAILED:
            return
        Report.failed += 1
        if isinstance(error, MISTAKES):
            say(sentence(error), getattr(error, "details", ""))
            if not self.hands_on:
                job_return.status = JobStatus.COMPLETED  # otherwise Hydra would raise the error that was just printed
                job_return.return_value = None

    def on_multirun_start(self, config: DictConfig, **kwargs: Any) -> None:
        """Hide unneeded GPUs, and pass the typed arguments, the sweep's folder and the swept keys on to the jobs."""
        overrides = config.hydra.overrides
        if self.arguments:  # Hydra has not seen all typed settings: `for_hydra` in hydra_main.py may leave some out
            overrides.task = [word for word in self.arguments if is_override(word) and not of_hydra(word)]
        params = OmegaConf.select(config, "hydra.sweeper.params") or {}
        typed: Any = OmegaConf.to_container(overrides.task, resolve=False)  # each job resolves `${...}` itself
        settings = [*(f"{key}={value}" for key, value in params.items()), *typed]
        if self.owns_process:
            hide_devices_from_runs(settings, partial(GlobalHydra.instance().config_loader().load_sweep_config, config))
        varies = varying(parsed(settings))  # the swept keys, each with the length of its longest value
        report = config.hydra.callbacks.report
        report.directory = str(Path(config.hydra.sweep.dir).resolve())
        report.varies = list(varies)
        # The width of the longest label of a job, "key=value key=value": each key adds an "=" and a space.
        report.width = max(0, sum(len(key) + length + 2 for key, length in varies.items()) - 1)
        report.command_id = new_run_id()
        directory = QuotedString(report.directory, Quote.single).with_quotes()
        passed = {"directory": directory, "varies": f"[{','.join(varies)}]", "width": report.width}
        passed["command_id"] = report.command_id
        overrides.hydra += [f"++hydra.callbacks.report.{key}={value}" for key, value in passed.items()]  # for each job
        if config.hydra.launcher._target_.endswith(
            ".BasicLauncher"
        ):  # a swept preset may name joblib, which has no effect
            overrides.hydra.append(f"hydra.launcher._target_={config.hydra.launcher._target_}")
        # Under another sweeper, such as Optuna's, swap in our launcher, since Hydra's does not record Slurm's job ids.
        if is_slurm(config.hydra) and not config.hydra.sweeper._target_.endswith(".TwinclockSweeper"):
            launcher: Any = OmegaConf.to_container(config.hydra.launcher, resolve=True)
            del launcher["_target_"]
            target = "hydra_plugins.twinclock_sweeper.JournalledLauncher"
            with open_dict(config.hydra):
                del config.hydra["launcher"]
                config.hydra.launcher = {"_target_": target, "settings": launcher}

    def on_multirun_end(self, config: DictConfig, **kwargs: Any) -> None:
        """Print the comparison of the runs, and how many finished."""
        Report.sweep_folder = Path(config.hydra.sweep.dir).absolute()
        Report.failed = ending.conclude(Path(config.hydra.sweep.dir))
        has_finished_jobs = len(journal.read(Report.sweep_folder)) > Report.failed
        if error := objective.discard_empty_search(config, has_finished_jobs):  # Optuna has found no best trial
            say(error)
            Report.failed += 1
