"""Gives each task of a launcher's job its role: rank 0 does the run, and the other ranks train with it."""

import atexit
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from omegaconf import DictConfig

from hardware.real.world.follower import follow
from hardware.real.world.leader import dismiss
from hardware.real.world.world import World, assume_world
from hardware.real.world.world_store import store_of
from harness.commands.run.following import build_program
from harness.commands.run.hydra_main import leave
from harness.commands.sweeps.objective import get_worst_objective


def run_as_rank(world: World, config: DictConfig, run: Callable[[], float]) -> float:
    """Call `run` on rank 0, and return its objective. If the hardware has no use for other tasks, they end at once."""
    if "torchrun" not in str(config.hardware.get("_target_")).lower():
        with assume_world(replace(world, size=1)):
            return run() if world.rank == 0 else get_worst_objective()
    with assume_world(world):
        if world.rank > 0:
            follow(world, partial(build_program, world.rank, lambda: config))
            # The exit handlers of libraries may wait for ranks that are gone. Rank 0 reports how the job has ended.
            atexit.register(leave, 0, at_once=True)
            return get_worst_objective()
        try:
            store_of(world)  # the other ranks now wait, however long this one prepares
            objective = run()
        finally:
            dismiss(world, 0)
        atexit.register(leave, 0, at_once=True)
        return objective
