"""Step 1 of a run: builds its `Setup` from the composed configuration."""

import os
from collections.abc import Collection
from dataclasses import replace

import torch
from omegaconf import DictConfig

from harness.environment.interrupts import remember_interrupts
from harness.environment.limits import count_usable_cores, cpu_quota
from harness.environment.wandb_calls.routing import EARLY, send_calls_to
from harness.errors import require
from harness.runner.building.components import build_unscaled_setup, rebuild_components
from harness.runner.scaling import Scaling, read_collectives, read_stored_scaling
from harness.runner.setup import Setup
from harness.settings.from_environment import settings_from_environment, with_types
from harness.settings.secret_settings import hide_secrets_
lazy from harness.runner.building.measured_step import add_step, name_device  # few runs need it


@remember_interrupts()
@send_calls_to(EARLY)  # receives the calls to wandb that the user's code makes before the run begins
def build_setup(config: DictConfig, kept: Collection[str] = ()) -> Setup:
    """Build every component of the composed configuration. Their modules may lie in the folder given by --config-dir.

    Defaults that do not suit the chosen options are replaced in `config`, except the settings in `kept`.

    Raises:
        UserError: naming the field that cannot be built.
    """
    EARLY.clear()
    _limit_threads()
    hide_secrets_(config)  # the caller may have made the configuration itself
    try:
        setup = build_unscaled_setup(config, kept)
        return _scale_setup(setup, _find_scaling(setup))
    except Exception:
        with_types(settings_from_environment(config), {})  # hide the environment's values, in case the error has one
        raise


@send_calls_to(EARLY)
def rebuild_setup(config: DictConfig, earlier: Setup) -> Setup:
    """Build the components after `config` has got the stored values of a resumed run. No default is replaced."""
    return _scale_setup(rebuild_components(config, earlier), earlier.scaling)


def _limit_threads() -> None:
    """Keep torch's threads within a CPU quota, which torch does not read, unless the user has chosen their number."""
    if cpu_quota() and not os.environ.get("OMP_NUM_THREADS") and torch.get_num_threads() > count_usable_cores():
        torch.set_num_threads(count_usable_cores())


def _scale_setup(setup: Setup, scaling: Scaling) -> Setup:
    """Return the setup with scaled hardware. A scaling without a `note` leaves it as it is."""
    return replace(setup, hardware=scaling.scale_hardware(setup.hardware), scaling=scaling) if scaling.note else setup


def _find_scaling(setup: Setup) -> Scaling:
    """Return how the settings `measured.*` scale the hardware. A resumed run keeps the scaling that it has had."""
    measured = setup.settings.measured
    if not (measured.has_step or measured.collectives):
        return Scaling()
    rule = "must be simulated, such as sim_dgx, to be scaled by the settings measured.*"
    require(setup.hardware.kind == "simulated", "hardware", rule, setup.choices["hardware"])
    stored = read_stored_scaling(measured, setup.invocation)
    if stored is not None and stored.device in ("", name_device(setup)):  # a factor holds for one device
        return stored
    scaling = read_collectives(measured, len(set(setup.hardware.hosts)))
    return add_step(setup, scaling) if measured.has_step else scaling
