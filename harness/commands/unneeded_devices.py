"""Hides the GPUs from a command if none of its runs needs one. This module imports nothing heavy.

CUDA reads the visible devices once in a process. So the command decides for all its runs, and before it builds any of
them, which imports the user's code and may train. In case of doubt the devices stay visible.
"""

import itertools
from collections.abc import Callable, Sequence

from omegaconf import DictConfig

from harness.environment.devices import hide_devices
from harness.environment.sizes import JOBS
from harness.settings.mistakes import MISTAKES
from harness.settings.varied import num_values, parsed

DECIDING = ("hardware._target_", "hardware.values_on", "hardware.backend")  # the settings that `needs_devices` reads


def needs_devices(config: DictConfig) -> bool:
    """Return whether a run may use a real GPU. With a user's own class of hardware, it may."""
    hardware = config.hardware
    match hardware._target_:
        case "hardware.simulated.machine.Simulated":
            return bool(hardware.get("values_on") == "cuda")
        case "hardware.real.torchrun.Torchrun":
            return bool(hardware.backend != "gloo")
        case "hardware.real.machine.RealMachine" | "hardware.real.linked_hosts.LinkedHosts":
            return False
    return True


def hide_devices_from_runs(overrides: Sequence[str], compose: Callable[[list[str]], DictConfig]) -> None:
    """Hide the GPUs from this process, unless some combination of the overrides' values needs one.

    Args:
        overrides: the settings of a command, each with all its values.
        compose: returns the configuration for a list of overrides, each of which has a single value.
    """
    try:
        for combination in itertools.product(*_list_deciding_values(overrides)):
            if needs_devices(compose(list(combination))):
                return
    except (*MISTAKES, ValueError):  # the command reports the mistake, or drops the setting for this combination
        return
    hide_devices()


def _list_deciding_values(overrides: Sequence[str]) -> list[list[str]]:
    """Return the overrides of each setting that can change the hardware's kind, one for each of its values."""
    values = []
    num_combinations = 1
    for override in parsed(overrides):
        key = override.key_or_group
        if key == "seed" or ("." in key and key not in DECIDING):  # a group's option may change `DECIDING` too
            continue
        if override.is_sweep_override():
            num_combinations *= num_values(override)
            JOBS.check(num_combinations, "the sweep")
            values.append([f"{override.get_key_element()}={value}" for value in override.sweep_string_iterator()])
        else:
            values.append([str(override.input_line)])
    return values
