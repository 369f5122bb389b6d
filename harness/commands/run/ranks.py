"""Gives each task of a launcher's job its role: rank 0 does the run, and the other ranks train with it."""

import atexit
import os
import sys
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from omegaconf import DictConfig

from hardware.real.world.world import assume_world
from harness.commands.sweeps.launchers import find_tasks_world
from harness.commands.sweeps.objective import get_worst_objective
from harness.errors import UserError
from harness.settings.build import target_class
from harness.settings.invocation import Invocation
lazy from hardware.real.world import follower, leader, world_store  # other runs need no world
lazy from harness.commands.run.following import build_program


def run_as_rank(config: DictConfig, run: Callable[[], float]) -> float:
    """Call `run` on rank 0, and return its objective. If the hardware has no use for other tasks, they end at once."""
    world = find_tasks_world(Invocation.current().hydra)  # this task's rank, and the number of tasks in its job
    if world is None:  # submitit has not started this process
        return run()
    if not _joins_world(config):  # only such hardware trains on several tasks
        with assume_world(replace(world, size=1)):  # the run is told that its task is the only one
            return run() if world.rank == 0 else get_worst_objective()
    objective = get_worst_objective()  # the other ranks have no result, and return this placeholder
    with assume_world(world):
        if world.rank > 0:
            follower.follow(world, partial(build_program, world.rank, lambda: config))
        else:
            try:
                world_store.store_of(world)  # open the store now, since the other ranks wait for as long as it exists
                objective = run()
            finally:
                leader.dismiss(world, status=0)  # let the other ranks end; a failure is recorded in the sweep's journal
    atexit.register(os._exit, 0)  # the exit handlers of libraries may wait for ranks that are gone
    return objective


def _joins_world(config: DictConfig) -> bool:
    """Return whether the class of the run's hardware declares that a launcher starts its workers."""
    sys.path += [folder for folder in Invocation.current().config_dirs if folder not in sys.path]
    try:
        return bool(getattr(target_class(config.hardware, "hardware"), "joins_world", False))
    except UserError, ImportError:  # the run builds the same class, and records the error
        return False
