"""Submits functions through submitit, with the settings of Hydra's launcher, whose own `launch` returns no job ids."""

import os
import re
import shlex
import signal
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, redirect_stderr
from io import StringIO
from typing import Any

lazy import submitit  # an optional package

from hardware.real.control.signals import deferred
from hardware.real.machine import RealMachine
from harness.calibration.in_use import is_twin
from harness.commands.slurm.resources import HAS_LOST_GPUS, find_gpu_variables
from harness.commands.slurm.states import set_variables
from harness.errors import UserError
from harness.hidden_devices import KEEP_VARIABLE
from harness.runner.setup import Setup

ONE_CPU = (
    "hydra.launcher.cpus_per_task is not set, so Slurm gives a job one CPU, and this hardware has one core for all its "
    "workers: set it to the number of workers"
)
TIME_LIMIT = "it came within hydra.launcher.signal_delay_s of its time limit: raise hydra.launcher.timeout_min"
# submitit takes these settings under their own names, and all others with the prefix "slurm_".
_UNPREFIXED = ("name", "timeout_min", "mem_gb", "nodes", "cpus_per_task", "gpus_per_node", "tasks_per_node")
_SITE_PREFIXES = ("SLURM_CONF", "SLURM_CLUSTERS", "SLURM_JWT", "SBATCH_")  # variables that say how to submit a job


class QueueFull(UserError):
    """Slurm accepts no further job until one of the user's jobs has ended."""


def submit(settings: Mapping[str, Any], tasks: Sequence[Callable[[], Any]], after: Sequence[str] = ()) -> Iterator[Any]:
    """Submit functions in job arrays of the largest size that Slurm accepts, and yield submitit's jobs in order.

    Args:
        settings: the result of `fit_resources`.
        after: Slurm's dependencies, such as "afterany:12".

    Raises:
        QueueFull: once all jobs that fit into the queue have been yielded.
        UserError: if Slurm is missing, or refuses the settings.
    """
    check_cluster(settings)
    flags = dict(settings["additional_parameters"])
    allows_requeue = flags.pop("requeue", True)  # sbatch always gets a flag, since a cluster may not requeue by default
    forbids_requeue = flags.pop("no_requeue", False)
    flags["requeue" if allows_requeue and not forbids_requeue else "no_requeue"] = True
    dependencies = list(filter(None, [flags.get("dependency"), *after]))
    # Slurm applies `array_parallelism` to each array. To keep that limit overall, each array waits for the one before.
    chains_arrays = settings["array_parallelism"] < len(tasks)
    after_previous_array: list[str] = []
    array_size = len(tasks)  # halved whenever Slurm refuses an array as too large
    while tasks:
        array_size = min(array_size, len(tasks))
        if after or after_previous_array:
            flags["dependency"] = ",".join(dependencies + after_previous_array)
            flags["kill_on_invalid_dep"] = "yes"  # else a job whose dependency has failed would wait for ever
        try:
            jobs = _submit_array({**settings, "additional_parameters": flags}, tasks[:array_size])
            yield from jobs
            after_previous_array = [f"afterany:{jobs[0].job_id.partition('_')[0]}"] if chains_arrays else []
            tasks = tasks[array_size:]
        except (RuntimeError, NameError, ValueError) as error:
            reason = " ".join(str(error).partition("Valid param")[0].split())  # without submitit's list of parameters
            limit = re.search(r"\w*(Max|Grp)Submit\w*", reason)  # such as QOSMaxSubmitJobPerUserLimit
            if array_size > 1 and (limit or "Invalid job array" in reason):  # Slurm says so above its MaxArraySize
                array_size //= 2
            elif limit:
                raise QueueFull(f"Slurm accepts no more of your jobs for now ({limit[0]})") from error
            else:
                fix = "give hydra.launcher settings that Slurm accepts, on a host that has sbatch"
                if settings[HAS_LOST_GPUS]:
                    fix = f"a simulation asks for no GPU, so set {KEEP_VARIABLE}=1 if Slurm demands one, or else {fix}"
                raise UserError(f"hydra/launcher=submitit_slurm cannot submit ({reason}): {fix}") from error


def _submit_array(settings: dict[str, Any], tasks: Sequence[Callable[[], Any]]) -> list[Any]:
    del settings[HAS_LOST_GPUS]
    # These variables would override the fitted flags, so they are hidden from sbatch. The job's script sets them again,
    # since the job of a baseline reads from them how many GPUs its run has.
    gpu_variables = find_gpu_variables()
    exports = [f"export {name}={shlex.quote(value)}" for name, value in gpu_variables.items()]
    settings["setup"] = [*exports, *(settings["setup"] or ())]
    folder = settings.pop("submitit_folder")
    executor = submitit.AutoExecutor(folder, "slurm", slurm_max_num_timeout=settings.pop("max_num_timeout"))
    executor.update_parameters(**{key if key in _UNPREFIXED else f"slurm_{key}": settings[key] for key in settings})
    site_variables = {name: value for name, value in os.environ.items() if name.startswith(_SITE_PREFIXES)}
    # Inside a job, clear Slurm's variables except the site's, or new jobs would inherit its CPU binding and memory.
    with submitit.helpers.clean_env() if "SLURM_JOB_ID" in os.environ else nullcontext():
        os.environ.update(site_variables)
        # Standard error is discarded, since submitit also prints the text of the error that it raises.
        with redirect_stderr(StringIO()), set_variables(dict.fromkeys(gpu_variables, "")):
            return executor.submit_array(tasks)


def check_cluster(launcher: Mapping[str, Any]) -> None:
    """Refuse a cluster that only sbatch would know of, since squeue and scancel would not find its jobs."""
    exported = os.environ.get("SLURM_CLUSTERS")
    flags = launcher["additional_parameters"]
    key = next((key for key in ("clusters", "cluster") if flags.get(key)), "")
    cluster = flags.get(key) or exported or os.environ.get("SBATCH_CLUSTERS")
    if cluster and str(cluster) != exported:
        field = f"hydra.launcher.additional_parameters.{key}" if key else "SBATCH_CLUSTERS"
        raise UserError(f"{field}={cluster} hides the jobs from squeue: first type `export SLURM_CLUSTERS={cluster}`")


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
