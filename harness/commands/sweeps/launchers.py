"""Tells Hydra's launchers apart, and finds the ranks that submitit starts for a job. It imports nothing heavy."""

import os
from typing import Any

lazy from submitit import JobEnvironment  # an optional package

from hardware.real.world.world import FIRST_PORT, PORTS, SUBMITIT, World, plan_world
from harness.errors import require

CLAIMS = ".claims-"  # a command's id follows; a launcher's jobs claim shared work through this file in their sweep
_PLUGIN = "hydra_plugins.hydra_submitit_launcher.submitit_launcher."


def is_slurm(hydra: Any) -> bool:
    """Return whether Hydra's section of a configuration chooses `submitit_slurm`."""
    return bool(hydra.launcher._target_ == f"{_PLUGIN}SlurmLauncher")


def plan_launchers_world(hydra: Any) -> World | None:
    """Return the world that the launcher will start for a job; None unless it is one of submitit's."""
    launcher = hydra.launcher
    if not launcher._target_.startswith(_PLUGIN):
        return None
    for name in ("nodes", "tasks_per_node"):
        require(launcher[name] > 0, f"hydra.launcher.{name}", "must be at least 1", launcher[name])
    rule = "must be 1 without Slurm: use hydra.launcher.tasks_per_node, or hydra/launcher=submitit_slurm"
    require(launcher.nodes == 1 or is_slurm(hydra), "hydra.launcher.nodes", rule, launcher.nodes)
    return plan_world(launcher.nodes * launcher.tasks_per_node, launcher.nodes)


def find_tasks_world(hydra: Any) -> World | None:
    """Return the world of the job that this process is a task of; None unless submitit has started it."""
    if not hydra.launcher._target_.startswith(_PLUGIN):
        return None
    task = JobEnvironment()
    return World(
        launcher=SUBMITIT,
        rank=task.global_rank,
        size=task.num_tasks,
        local_rank=task.local_rank,
        address=os.environ.get("MASTER_ADDR") or task.hostnames[0],
        port=int(os.environ.get("MASTER_PORT") or FIRST_PORT + int(task.raw_job_id) % PORTS),
        hosts_store=task.global_rank == 0,
        is_one_host=task.num_nodes == 1,
    )
