"""Submits functions through submitit, with the settings of Hydra's launcher. Its own `launch` returns no ids."""

import signal
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, redirect_stderr
from io import StringIO
from typing import Any

from hardware.real.control.signals import deferred
from hardware.real.machine import RealMachine
from harness.calibration.in_use import is_twin
from harness.errors import UserError
from harness.runner.setup import Setup

ONE_CPU = (
    "hydra.launcher.cpus_per_task is not set, so Slurm gives a job one CPU, and this hardware has one core for all its "
    "workers: set it to the number of workers"
)
TIME_LIMIT = "it came within hydra.launcher.signal_delay_s of its time limit: raise hydra.launcher.timeout_min"
_COMMON = ("name", "timeout_min", "mem_gb", "nodes", "cpus_per_task", "gpus_per_node", "tasks_per_node")


def submit(
    settings: Mapping[str, Any], tasks: Sequence[Callable[[], Any]], has_ranks: bool = False, after: Sequence[str] = ()
) -> list[Any]:
    """Submit functions as one array, and return submitit's jobs.

    Args:
        has_ranks: whether a job has the launcher's nodes and tasks. Otherwise it has one task.
        after: Slurm's dependencies, such as "afterany:12".

    Raises:
        UserError: if Slurm is missing, or refuses the settings.
    """
    import submitit  # noqa: PLC0415 - an optional package

    settings = dict(settings)
    flags = {key.replace("-", "_"): value for key, value in settings["additional_parameters"].items()}
    if not has_ranks:
        settings |= {"nodes": 1, "tasks_per_node": 1}
        flags = {key: value for key, value in flags.items() if key not in ("nodes", "ntasks", "ntasks_per_node")}
    if after:
        flags["dependency"] = ",".join(filter(None, [flags.get("dependency"), *after]))
        flags["kill_on_invalid_dep"] = "yes"  # else such a job would wait for ever
    settings["additional_parameters"] = flags
    folder = settings.pop("submitit_folder")
    try:
        executor = submitit.AutoExecutor(folder, "slurm", slurm_max_num_timeout=settings.pop("max_num_timeout"))
        executor.update_parameters(**{key if key in _COMMON else f"slurm_{key}": settings[key] for key in settings})
        with redirect_stderr(StringIO()):  # submitit prints the text of the error that it raises
            return executor.submit_array(tasks)
    except (RuntimeError, NameError, ValueError) as error:
        reason = " ".join(str(error).partition("Valid param")[0].split())
        fix = "give hydra.launcher settings that Slurm accepts, on a host that has sbatch"
        raise UserError(f"hydra/launcher=submitit_slurm cannot submit ({reason}): {fix}") from error


@contextmanager
def defer_signals() -> Iterator[None]:
    """Handle Ctrl-C, SIGTERM and a hang-up after the block, so that no job is submitted without a record of its id."""
    heard: list[int] = []
    try:
        with deferred() as heard, handle_signal(signal.SIGHUP, lambda number, _: heard.append(number)):
            # sbatch inherits the mask, and so survives a signal to the terminal's process group.
            mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT, signal.SIGHUP})
            try:
                yield
            finally:
                signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    finally:
        for number in heard:
            signal.raise_signal(number)


@contextmanager
def handle_signal(number: int, handler: Any) -> Iterator[None]:
    """Give a signal a handler within this block, unless it is ignored, as a hang-up is under `nohup`."""
    before = signal.getsignal(number)
    signal.signal(number, before if before == signal.SIG_IGN else handler)
    try:
        yield
    finally:
        if signal.getsignal(number) == handler:  # the handler may have replaced itself
            signal.signal(number, before or signal.SIG_DFL)


def needs_cpus(setup: Setup) -> bool:
    """Return whether a run puts several workers on the cores of its task, or models these cores."""
    is_parallel = setup.algorithm.max_workers != 1
    return is_parallel and (isinstance(setup.hardware, RealMachine) or is_twin(setup.calibration))
