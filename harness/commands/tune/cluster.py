"""Sends to Slurm all parts of a tuning that measure or train. Only the search stays on the host where it was typed."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, Self

from hydra.core.utils import env_override, setup_globals
from omegaconf import DictConfig, OmegaConf, read_write

from harness.calibration.in_use import is_calibrated
from harness.commands.slurm.calls import call_in_jobs
from harness.commands.slurm.resources import fit_resources
from harness.commands.slurm.submitting import ONE_CPU, needs_cpus
from harness.commands.sweeps.launchers import is_slurm
from harness.commands.sweeps.plan import combinations
from harness.commands.tune.cases import TuningRow
from harness.commands.tune.executing import run_case
from harness.commands.tune.pool import compose_launcher
from harness.settings.composing import composed, quoted
from harness.settings.mistakes import MISTAKES
from harness.tuning.trials import Result, Trial


class SlurmCluster:
    """Slurm, with the settings that a configuration gives Hydra's launcher."""

    def __init__(self, config: DictConfig) -> None:
        self._hydra = config.hydra

    @classmethod
    def chosen_by(cls, overrides: Sequence[str]) -> Self | None:
        """Return the cluster if the overrides of Hydra's own section choose `submitit_slurm`; else None."""
        if not overrides:
            return None
        _, config = compose_launcher(["hydra.job.name=tune", *overrides])
        return cls(config) if is_slurm(config.hydra) else None

    def choose_caller(self, settings: Sequence[str], config_dir: Path | None) -> Callable[[Callable], Any] | None:
        """Return a function that runs its argument as a job on Slurm; None if no row measures the node it runs on."""
        config = _find_measuring_config(settings, config_dir)
        if config is None:
            return None
        folder = Path(str(config.runs_dir)).expanduser()  # the tuning has no folder before it has rows
        return lambda function: dict(self._call_all(folder, [function]))[0]  # the results by index; 0 is the only one

    def list_notes(self, rows: Sequence[TuningRow]) -> list[str]:
        """Return a note if the launcher's default of one CPU limits the workers of some rows."""
        is_limited = not self._hydra.launcher.cpus_per_task and any(needs_cpus(row.setup) for row in rows)
        return [ONE_CPU] if is_limited else []

    def run_trials(self, folder: Path, num_gpus: int | None, trials: Sequence[Trial]) -> Iterator[tuple[Trial, Result]]:
        """Run each trial as a job with at most `num_gpus` GPUs, and yield it as soon as it has ended."""
        with closing(self._call_all(folder, [partial(run_case, trial) for trial in trials], num_gpus)) as results:
            for index, result in results:
                yield trials[index], result

    def _call_all(self, folder: Path, functions: Sequence[Callable[[], Any]], most_gpus: int | None = None) -> Any:
        """Call each function in a job of its own, and yield pairs of its index and its result."""
        with read_write(self._hydra):
            self._hydra.sweep.dir = str(folder.absolute())
        settings: Any = OmegaConf.to_container(self._hydra.launcher, resolve=True)
        del settings["_target_"]
        variables = dict(self._hydra.job.env_set)
        settings = fit_resources(settings, most_gpus=most_gpus)
        return call_in_jobs(settings, [partial(_call_as_job, function, variables) for function in functions])


def _call_as_job(function: Callable[[], Any], variables: dict[str, str]) -> Any:
    setup_globals()
    with env_override(variables):
        return function()


def _find_measuring_config(settings: Sequence[str], config_dir: Path | None) -> DictConfig | None:
    """Return a combination whose hardware is real, or simulated from this machine's calibration; None if none is."""
    # Keep only choices such as `algorithm=ddp,fsdp`. A dotted setting that one choice lacks would make that one fail.
    options = [quoted(setting) for setting in settings if "." not in setting.partition("=")[0]]
    with suppress(*MISTAKES):  # building the rows reports these mistakes
        for overrides in combinations(options):
            with suppress(*MISTAKES):
                config = composed(overrides, config_dir)
                if config.hardware._target_ != "hardware.simulated.machine.Simulated" or is_calibrated(config.hardware):
                    return config
    return None
