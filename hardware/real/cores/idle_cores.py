"""Chooses idle cores for a single worker, and for a container with a CPU quota, which shares all its host's cores."""

import math
import secrets
from dataclasses import replace

from hardware.real.cores.topology import Core, Seat, Topology
from harness.environment.busy_cpus import find_busy_cpus, find_share_of_cpus

GLANCE_S = 0.04  # the cores are watched for this long before a single worker starts; Linux counts ticks of 0.01 s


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


def find_idle_seat(topology: Topology, num_threads: int, policy: str, keeps_node: bool) -> Seat:
    """Return the first seat (a worker's hardware threads) whose cores are idle, or the first seat if none is idle.

    With `keeps_node`, the worker has to stay on the NUMA nodes of the first socket.
    """
    seats = topology.seats(max(1, topology.num_places(policy) // num_threads), num_threads, policy)
    busy = find_busy_cpus(GLANCE_S)
    for core in topology.cores:  # a core is busy if any of its hardware threads is
        if not busy.isdisjoint(core.cpus):
            busy.update(core.cpus)
    for seat in sorted(seats, key=lambda seat: seat.socket):
        is_allowed = not keeps_node or topology.nodes_beneath(seat.socket) == topology.nodes_beneath(seats[0].socket)
        if is_allowed and busy.isdisjoint(seat.cpus):
            return seat
    return seats[0]
