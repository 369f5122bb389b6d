"""Chooses the cores to pin to under a CPU quota, with which all containers of a host may run on all its cores."""

import math
import secrets
from dataclasses import replace

from hardware.real.cores.topology import Core, Topology
from harness.environment.busy_cpus import find_busy_cpus, find_share_of_cpus


def put_idle_cores_first(topology: Topology) -> Topology:
    """Return the topology with the idle cores of each socket before its busy ones. Without a quota, nothing changes.

    Containers that start at the same time see the same cores idle, so each begins at a random core. It begins at a
    multiple of its quota, so that its cores are neighbors, which often share a cache.
    """
    quota = find_share_of_cpus()
    if quota is None:
        return topology
    busy = find_busy_cpus()
    block = math.ceil(quota)
    ordered: list[Core] = []
    for socket in sorted({core.socket for core in topology.cores}):
        cores = [core for core in topology.cores if core.socket == socket]
        first = block * secrets.randbelow(max(1, len(cores) // block))  # the run's seed must not decide this
        ordered += sorted(cores[first:] + cores[:first], key=lambda core: not busy.isdisjoint(core.cpus))
    return replace(topology, cores=tuple(ordered))
