"""Lets the workers that will time a twin's step import torch while the main process does. It imports nothing heavy.

The run has not been built yet, so its settings only suggest whether it will time a step. After a wrong guess, the
workers' server starts when it is needed, or ends unused with the command.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from omegaconf import DictConfig, OmegaConf

from harness.environment.limits import count_usable_cores
from harness.records import stored_calibration
from harness.settings.invocation import Invocation

TIMER = "harness.calibration.step_slices"  # the module of the algorithm that the workers run


@contextmanager
def start_workers_early(config: DictConfig) -> Iterator[None]:
    """Start the server of a twin's workers beside the imports in the block, and wait for it afterwards.

    Without that wait, its imports would disturb the calibration. A sweep starts the same server by itself.
    """
    is_new_run = Invocation.current().has_own_directory
    if not (is_new_run and count_usable_cores() > 1 and may_time_step(config)):
        yield
        return
    from harness.commands.job_server import start_job_server, wait_for_job_server  # noqa: PLC0415 - few runs need it

    problem_class = str(_read_settings(config, "problem").get("_target_"))
    start_job_server([TIMER, problem_class.rpartition(".")[0]])
    yield
    wait_for_job_server()


def may_time_step(config: DictConfig) -> bool:
    """Return whether the settings are those of a twin that times its step in worker processes."""
    compute = _read_settings(config, "hardware").get("compute")
    if stored_calibration.is_named() or stored_calibration.REFERENCE not in str(compute):
        return False
    settings = _read_settings(config)
    measured = _read_settings(config, "measured")
    has_other_times = (
        settings.get("replay") or settings.get("timed_as") or measured.get("step_s") or measured.get("run")
    )
    may_be_native = _read_settings(config, "algorithm").get("batch_size") == 1  # native kernels run in threads
    return not (has_other_times or may_be_native or _read_settings(config, "problem").get("fake"))


def _read_settings(config: DictConfig, group: str = "") -> dict:
    """Return the settings, or a group of them, without resolving any. The run reports their mistakes later."""
    settings = OmegaConf.to_container(config, resolve=False)
    assert isinstance(settings, dict)
    chosen = settings.get(group) if group else settings
    return chosen if isinstance(chosen, dict) else {}
