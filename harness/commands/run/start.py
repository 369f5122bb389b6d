"""Starts the run that Hydra has composed."""

from functools import partial

from omegaconf import DictConfig

from harness.commands.run.callbacks import Report
from harness.commands.run.ranks import run_as_rank
from harness.commands.sweeps.job import run_job
from harness.commands.sweeps.objective import check_direction, read_objective
from harness.runner.run import run_config
from harness.settings.invocation import Invocation
from harness.settings.own_folder import keep_runs_together


def start(config: DictConfig) -> float:
    """Execute one run, alone or as a job of a sweep, and return its objective for a sweeper.

    Raises:
        TwinclockError: if a run fails that is not part of a sweep.
    """
    key = config.objective
    with keep_runs_together(config):
        if Invocation.current().is_job:
            check_direction(config, Invocation.current())
            return run_job(config, key, raises=Report.hands_on, as_rank=partial(run_as_rank, config))
        return read_objective(run_config(config), key)
