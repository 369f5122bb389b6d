"""Runs a rank other than 0, which composes its own command line. It creates no folder and runs no Hydra callback."""

from collections.abc import Callable, Sequence
from functools import partial

from hydra.core.utils import setup_globals
from omegaconf import DictConfig, OmegaConf

from hardware.real.world.follower import follow
from hardware.real.world.job import WorldJob
from hardware.real.world.world import World
from harness.commands.run.joining import apply_recorded_settings, build_rank_program
from harness.core.program.program import Program
from harness.environment.devices import hide_devices
from harness.errors import UserError
from harness.runner.build import build_setup
from harness.settings.invocation import make_current
from harness.settings.mistakes import MISTAKES, sentence
from harness.settings.outside_hydra import composed_as_typed, composed_command


def following(world: World, arguments: Sequence[str]) -> int:
    """Run rank 0's job, and return rank 0's exit status. This rank builds its setup after rank 0's checks."""
    config = composed_as_typed(arguments)  # also fills Hydra's caches while rank 0 prepares
    if config is not None and OmegaConf.select(config, "hardware.backend", throw_on_resolution_failure=False) == "gloo":
        hide_devices()
    return follow(world, partial(_build_typed_program, world.rank, arguments))


def _build_typed_program(rank: int, arguments: Sequence[str], job: WorldJob) -> Program:
    return build_program(rank, partial(_compose, arguments), job)


def _compose(arguments: Sequence[str]) -> DictConfig:
    setup_globals()
    with_hydra = composed_command(arguments)
    make_current(with_hydra)
    return OmegaConf.masked_copy(with_hydra, [str(key) for key in with_hydra if key != "hydra"])


def build_program(rank: int, compose: Callable[[], DictConfig], job: WorldJob) -> Program:
    """Return a rank's program for rank 0's job, from the rank's own configuration."""
    try:
        config = compose()
        setup = build_setup(config)
    except MISTAKES as error:
        raise UserError(f"rank {rank} cannot build the run that rank 0 has built: {sentence(error)}") from error
    return build_rank_program(apply_recorded_settings(config, setup, job), job, rank)
