"""Chooses the defaults that follow from where the samples and the memory of a run's workers lie."""

from dataclasses import replace

from harness.errors import UserError
from harness.runner.defaults.keys import replace_setting_
from harness.runner.program.stream_division import is_divided
from harness.runner.setup import SHARD_WEIGHTS, Setup
from harness.runner.shard_sizes import describe_unequal_shards, find_obstacle
from harness.sampling.local_policies import ByLabel, LocalData, Sharded
from harness.settings.defaults import Defaults


def weigh_shards_(defaults: Defaults, setup: Setup) -> Setup:
    """Weight the workers' gradients by the sizes of their shards, wherever that works.

    The weights are chosen without a look at the sizes, so that all seeds and numbers of workers get the same setting.

    Raises:
        UserError: if the sizes matter, and weights cannot make up for them.
    """
    may_be_unequal = isinstance(setup.data, LocalData) and not isinstance(setup.data, Sharded | ByLabel)
    if not (may_be_unequal and defaults.has(SHARD_WEIGHTS)) or setup.algorithm.takes == "own":
        return setup
    tried = replace(setup, problem=setup.problem.for_workers_on(setup.hardware.device_for_dry_runs()))
    try:
        if is_divided(tried):  # the shards of a stream have no known sizes
            return setup
        obstacle = find_obstacle(tried)
        unequal = describe_unequal_shards(tried) if obstacle else ""
    except UserError:  # the checks report a problem that cannot run
        return setup
    if obstacle is None:
        reason = "training then minimises train/loss, in which every sample counts the same"
        return replace_setting_(defaults, setup, SHARD_WEIGHTS, "size", reason)
    if unequal:
        reason, fix = obstacle
        cause = f"{unequal}; weights cannot correct that, since {reason}"
        raise UserError(f"{cause}: {fix}, or set {SHARD_WEIGHTS}=equal to let every worker count the same")
    return setup


def keep_memory_local_(defaults: Defaults, setup: Setup) -> Setup:
    """Give a single worker the memory of its own socket, which its baseline has too."""
    hardware = setup.hardware
    if hardware.without_interleaving() == hardware:
        return setup
    key = "hardware.memory_policy" if hardware.known_settings.memory_policy else "hardware.memory.memory_policy"
    if setup.num_workers > 1 or not defaults.has(key):
        return setup
    return replace_setting_(defaults, setup, key, "first_touch", "one worker reads its own socket's memory fastest")
