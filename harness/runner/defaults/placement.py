"""Chooses the defaults that follow from where the samples and the memory of a run's workers lie."""

from contextlib import suppress
from dataclasses import replace

from harness.errors import UserError
from harness.runner.defaults.keys import replace_setting_
from harness.runner.program.stream_division import is_divided
from harness.runner.setup import SHARD_WEIGHTS, Setup
from harness.runner.shard_sizes import averages_gradients, find_obstacle
from harness.sampling.local_policies import ByLabel, LocalData, Sharded
from harness.settings.defaults import Defaults


def weigh_shards_(defaults: Defaults, setup: Setup) -> Setup:
    """Weight the workers' gradients by the sizes of their shards, if they are averaged in every step.

    The rule does not look at the sizes. So the seeds and the numbers of workers of one command get the same setting.
    """
    may_be_unequal = isinstance(setup.data, LocalData) and not isinstance(setup.data, Sharded | ByLabel)
    if not (may_be_unequal and defaults.has(SHARD_WEIGHTS) and averages_gradients(setup)):
        return setup
    tried = replace(setup, problem=setup.problem.for_workers_on(setup.hardware.device_for_dry_runs()))
    can_weigh = False
    with suppress(UserError):  # the checks report a problem that cannot run
        can_weigh = not is_divided(tried) and find_obstacle(tried) is None
    if not can_weigh:
        return setup
    reason = "training then minimises train/loss, in which every sample counts the same"
    return replace_setting_(defaults, setup, SHARD_WEIGHTS, "size", reason)


def keep_memory_local_(defaults: Defaults, setup: Setup) -> Setup:
    """Give a single worker the memory of its own socket, which its baseline has too."""
    hardware = setup.hardware
    if hardware.without_interleaving() == hardware:
        return setup
    key = "hardware.memory_policy" if hardware.known_settings.memory_policy else "hardware.memory.memory_policy"
    if setup.num_workers > 1 or not defaults.has(key):
        return setup
    return replace_setting_(defaults, setup, key, "first_touch", "one worker reads its own socket's memory fastest")
