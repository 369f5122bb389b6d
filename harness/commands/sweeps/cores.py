"""Decides whether a sweep may run jobs side by side, and on which cores. It imports nothing heavy."""

import os
import sys
from pathlib import Path

import psutil
from omegaconf import DictConfig

from hardware.real.cores.idle_cores import choose_job_cpus
from harness.environment.limits import count_usable_cores
from harness.environment.system import is_linux
from twinclock_imports import ROOT


def may_run_side_by_side(config: DictConfig, is_our_task: bool = False, holds_devices: bool = False) -> bool:
    """Return whether the simulated jobs of a sweep may run in other processes than the sweep's.

    A chosen launcher decides that by itself. A user's callback or Hydra application may collect results in the process
    of the sweep. With `hydra.job.chdir`, a job would import the user's modules in another folder than the sweep does.

    Args:
        is_our_task: whether the jobs run `run_task` and nothing else, whichever script has started the sweep.
        holds_devices: whether this process has kept the GPUs for some jobs, so that simulated ones need another.
    """
    hydra = config.hydra
    if not str(hydra.launcher._target_).endswith(".BasicLauncher") or set(hydra.callbacks) != {"report"}:
        return False
    runs_only_our_task = is_our_task or _is_run_py()
    if hydra.job.chdir or not runs_only_our_task or not is_linux():
        return False
    return holds_devices or (hydra.sweeper.get("n_jobs") or count_usable_cores()) != 1


def choose_cores(config: DictConfig, num_jobs: int) -> list[int]:
    """Return a core for each job that may run at once; fewer than two if the jobs have to run in turn."""
    if num_jobs < 2:
        return []
    if n_jobs := config.hydra.sweeper.get("n_jobs"):
        return choose_job_cpus(min(n_jobs, num_jobs))
    return choose_job_cpus(min(num_jobs, count_usable_cores()), only_idle=True)


def find_overwritten_file() -> str:
    """Return a file that the user's imports have left open with the mode "w"; "" if there is none.

    Each process of a pool would empty that file again, and write over the lines of the others.
    """
    redirected = {os.path.realpath(f"/proc/self/fd/{descriptor}") for descriptor in (1, 2)}
    for file in psutil.Process().open_files():
        is_from_shell = file.path in redirected or os.get_inheritable(file.fd)
        if file.mode == "w" and not is_from_shell:
            return file.path
    return ""


def _is_run_py() -> bool:
    script = getattr(sys.modules["__main__"], "__file__", None) or ""
    return Path(script).resolve() == Path(ROOT, "run.py").resolve()
