"""The custom OmegaConf resolvers that settings can use as `${name:...}`."""

import re
from typing import Any

from omegaconf import DictConfig, OmegaConf

from harness.errors import require
from harness.settings.default_problem import choose_default_problem
from harness.settings.defaults import written
from harness.settings.hydra_cache import list_deciding_settings, list_read_files
from harness.settings.users_files import list_values
from harness.settings.varied import job_folder
lazy from harness.records import stored_calibration  # other settings need nothing of it

PER_WORKER = "${per_worker:"
MINIBATCH = "problem.minibatch_size"
_REFERENCE = re.compile(r"\$\{(\w[\w.]*)\}")


def problem_for(algorithm: str) -> str:
    """Return the default problem of the command that Hydra is composing."""
    return choose_default_problem(algorithm, list_deciding_settings(), list_read_files("algorithm")).name


def per_worker(total: int, *, _root_: Any) -> int:
    """Return one worker's part of a total: `algorithm.batch_size='${per_worker:256}'` keeps the global batch at 256.

    Raises:
        UserError: unless the number of workers is set, and divides the total.
    """
    workers = _root_.hardware.num_workers
    rule = f"must be set and divide {total}, for ${{per_worker:{total}}}"
    require(bool(workers) and total % workers == 0, "hardware.num_workers", rule, workers)
    return total // workers


def find_divided_totals(config: DictConfig) -> dict[str, int]:
    """Return the total of each setting that is `${per_worker:...}`, or refers to such a setting.

    Only the algorithm's settings count, and the problem's batch size, from which the baseline takes its own.
    """
    values = dict(list_values(OmegaConf.to_container(config.algorithm), "algorithm"))
    values[MINIBATCH] = written(config, MINIBATCH)
    totals = {}
    for name, value in values.items():
        while reference := _REFERENCE.fullmatch(str(value)):
            value = written(config, reference[1])
        if str(value).startswith(PER_WORKER):
            totals[name] = OmegaConf.select(config, name) * config.hardware.num_workers
    return totals


def unless_limited(epochs: float, *, _parent_: Any) -> float | None:
    """Return the default of `budget.epochs`: these epochs, or None if the budget has another limit."""
    limits = ("steps", "tokens", "rounds", "seconds", "until_target")
    return None if any(_parent_.get(key) for key in limits) else epochs


def folder(name: str) -> str:
    """Return a folder's name, and refuse an empty one, which would mean the root of the file system."""
    require(bool(name), "runs_dir", "must name a folder", name)
    return name


def if_recorded(value: str, otherwise: str | None, *, _root_: Any) -> str | None:
    """Return `value` for a run that writes files, and `otherwise` for one with `tracking=none`."""
    return otherwise if _root_.hydra.runtime.choices.tracking == "none" else value


def of_device(name: str, default: Any, *, _root_: Any) -> Any:
    """Return a setting of `hardware.compute`, or a default if it is missing or null."""
    setting = OmegaConf.select(_root_, f"hardware.compute.{name}")
    return default if setting is None else setting


def of_algorithm(name: str, default: Any, *, _root_: Any) -> Any:
    """Return a setting of the algorithm, or a default if it is missing or null."""
    setting = OmegaConf.select(_root_, f"algorithm.{name}")
    return default if setting is None else setting


def workers_together(default: int, *, _root_: Any) -> int:
    """Return the number of workers per simulated site or host if the run spans several, else a default."""
    devices_per_host = OmegaConf.select(_root_, "hardware.network.devices_per_host") or 1
    hosts_per_site = OmegaConf.select(_root_, "hardware.network.hosts_per_site") or 1
    workers = OmegaConf.select(_root_, "hardware.num_workers") or 0
    for size in (devices_per_host * hosts_per_site, devices_per_host):
        if 1 < size < workers and workers % size == 0:
            return size
    return default


def per_rack(gpus: int, *, _root_: Any) -> int:
    """Return the GPUs to use per rack: the largest power of two if the workers fit it evenly, else all."""
    workers = OmegaConf.select(_root_, "hardware.num_workers")
    power_of_two = 2 ** (gpus.bit_length() - 1)
    fits_evenly = isinstance(workers, int) and (workers <= power_of_two or workers % power_of_two == 0)
    return power_of_two if fits_evenly else gpus


def calibrated(name: str, default: Any = None) -> Any:
    """Return a constant that `twinclock calibrate` has measured, or a default if the calibration lacks it.

    Raises:
        UserError: if this machine has not been calibrated. A run of `hardware=sim_here` calibrates it first.
    """
    return stored_calibration.value(name, default)


def register() -> None:
    """Register these resolvers with OmegaConf."""
    resolvers: list[Any] = [per_worker, unless_limited, folder, if_recorded, of_device, of_algorithm]
    resolvers += [workers_together, per_rack, calibrated, job_folder, problem_for]
    for resolver in resolvers:
        OmegaConf.register_new_resolver(resolver.__name__, resolver, replace=True)
