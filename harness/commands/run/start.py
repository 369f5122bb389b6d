"""Starts the run that Hydra has composed."""

from omegaconf import DictConfig

from harness.commands.run.callbacks import Report
from harness.commands.sweeps.job import run_job
from harness.runner.objective import DEFAULT, objective
from harness.runner.run import run
from harness.settings.invocation import Invocation


def start(config: DictConfig) -> float:
    """Do one run, alone or as a job of a sweep; return the number that a sweeper may ask for.

    Raises:
        TwinclockError: what went wrong with a single run.
    """
    key = config.get("objective", DEFAULT)  # a copy of an earlier config.yaml has none
    if Invocation.current().is_job:
        return run_job(config, key, raises=Report.hands_on)
    return objective(run(config), key)
