"""Lets the fork server of a run's workers import torch while the main process does. It imports nothing heavy.

Most real runs have worker processes. So does a twin (a simulation of this machine) that times a real step. The run has
not been built yet, so its settings only suggest whether it needs them. After a wrong guess, the server starts when it
is needed, or ends unused with the command.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from omegaconf import DictConfig, OmegaConf

from hardware.real.workers.early_server import note_early_server
from harness.environment.limits import allow_files_for, count_usable_cores
from harness.records import stored_calibration
from harness.settings.invocation import Invocation
lazy from harness.commands.job_server import start_job_server, wait_for_job_server  # slow for --help

TIMER = "harness.calibration.step_slices"  # the module of the algorithm that a twin's workers run
FORKING_HARDWARE = ("RealMachine", "Gpus", "LinkedHosts")
PROBLEMS_WITH_KERNELS = ("LeastSquares", "LinearSVM", "LogisticRegression", "MatrixCompletion", "Word2Vec")


@contextmanager
def start_workers_early(config: DictConfig) -> Iterator[None]:
    """Start the server of a run's workers beside the imports in the block, and wait for it afterwards.

    Without that wait, its imports would disturb a calibration, or the search for idle cores. The jobs of a sweep share
    one server, and do not start it here.
    """
    may_start = not Invocation.current().is_job and count_usable_cores() > 1
    modules = list_worker_modules(config) if may_start else []
    if not modules:
        yield
        return
    num_workers = _read_settings(config, "hardware").get("num_workers")
    allow_files_for(num_workers if isinstance(num_workers, int) else count_usable_cores())  # workers inherit the limit
    start_job_server(modules)
    yield
    wait_for_job_server()
    note_early_server()


def list_worker_modules(config: DictConfig) -> list[str]:
    """Return the modules that a run's worker processes will import; none if it seems to need no such processes."""
    algorithm_module, _ = _split_target(config, "algorithm")
    problem_module, problem_class = _split_target(config, "problem")
    _, hardware_class = _split_target(config, "hardware")
    if _read_settings(config, "algorithm").get("batch_size") == 1 and problem_class in PROBLEMS_WITH_KERNELS:
        return []  # native kernels run in threads
    if hardware_class in FORKING_HARDWARE:
        return [algorithm_module, problem_module]
    if Invocation.current().has_own_directory and may_time_step(config):  # a resumed twin has timed its step
        return [TIMER, problem_module]
    return []


def may_time_step(config: DictConfig) -> bool:
    """Return whether the settings are those of a twin that times its step on real workers."""
    compute = _read_settings(config, "hardware").get("compute")
    if stored_calibration.is_named() or stored_calibration.REFERENCE not in str(compute):
        return False
    settings = _read_settings(config)
    measured = _read_settings(config, "measured")
    has_measured_step = measured.get("step_s") or measured.get("run")
    has_other_times = settings.get("replay") or settings.get("timed_as") or has_measured_step
    return not (has_other_times or _read_settings(config, "problem").get("fake"))


def _split_target(config: DictConfig, group: str) -> tuple[str, str]:
    """Return the module and the name of the class that a group of settings names."""
    module, _, name = str(_read_settings(config, group).get("_target_")).rpartition(".")
    return module, name


def _read_settings(config: DictConfig, group: str = "") -> dict:
    """Return the settings, or a group of them, without resolving any. The run reports their mistakes later."""
    settings = OmegaConf.to_container(config, resolve=False)
    assert isinstance(settings, dict)
    section = settings.get(group) if group else settings
    return section if isinstance(section, dict) else {}
