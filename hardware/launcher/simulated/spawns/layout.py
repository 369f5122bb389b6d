"""Put the ranks of a spawn on the simulated machine."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np

from hardware.launcher.common.options import LaunchOptions
from hardware.launcher.simulated.ranks.environment import environments
from hardware.launcher.simulated.spawns.child import Child
from hardware.launcher.simulated.spawns.server import SpawnRequest
from hardware.simulated.machine import Simulated
from harness.errors import require

MAX_RANKS = 4096  # each is a process of this machine


class SpawnLayout(NamedTuple):
    """A spawn's hardware, which has a worker for each rank, each rank's environment and process, and notes."""

    hardware: Simulated
    environments: list[dict[str, str]]
    children: list[Child]
    notes: list[str]


def laid_out(
    hardware: Simulated,
    options: LaunchOptions,
    requests: Sequence[SpawnRequest],
    num_gpus: int,
    restarts: Sequence[int],
) -> SpawnLayout:
    """Return the layout of a spawn. The ranks of one parent are one node.

    Args:
        num_gpus: the number of GPUs that a parent sees. Its ranks see as many, but at least one for each rank.
        restarts: see `environments`.

    Raises:
        UserError: if the machine cannot have this number of workers.
    """
    counts = [len(request.children) for request in requests]  # the number of ranks of each parent
    nodes = np.repeat(np.arange(len(counts)), counts)  # the node of each rank
    rule = f"must be at most {MAX_RANKS}, since each is a process of this machine"
    require(len(nodes) <= MAX_RANKS, "the number of spawned ranks", rule, len(nodes))
    network: Any = hardware.network
    if len(counts) > 1 and counts[0] < getattr(network, "devices_per_host", 0):
        network = replace(network, devices_per_host=counts[0])  # so that the next parent's ranks get the next host
    hardware = replace(hardware, num_workers=len(nodes), network=network)
    notes = []
    network.check(len(nodes))
    if max(counts) > getattr(network, "devices_per_host", len(nodes)):
        notes.append(
            f"a parent started {max(counts)} ranks, and a host of {options.hardware} has {network.devices_per_host} "
            "devices: the ranks were timed on several hosts"
        )
    rank_environments = environments(nodes, options.agent, restarts)
    requested = [child for request in requests for child in request.children]
    children = []
    for environment, child in zip(rank_environments, requested, strict=True):
        local_size = environment["LOCAL_WORLD_SIZE"]
        children.append(replace(child, variables={"LOCAL_WORLD_SIZE": local_size, **child.variables}))
        # The rank counts its GPUs by this variable before it begins, and then gets the child's value.
        environment["LOCAL_WORLD_SIZE"] = str(max(int(local_size), num_gpus))
    return SpawnLayout(hardware, rank_environments, children, notes)
