"""Chooses idle cores for a single worker, for the jobs of a pool, and for a container that shares its host's cores."""

import math
import secrets
from collections.abc import Sequence
from dataclasses import replace
from itertools import cycle, islice

from hardware.real.cores.topology import Core, Seat, Topology, read_topology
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
    if keeps_node:
        nodes = topology.nodes_beneath(seats[0].socket)
        seats = [seat for seat in seats if topology.nodes_beneath(seat.socket) == nodes]
    seats.sort(key=lambda seat: seat.socket)
    return _put_idle_seats_first(topology, seats, find_busy_cpus(GLANCE_S))[0]


def choose_job_cpus(num_jobs: int, only_idle: bool = False) -> list[int]:
    """Return a hardware thread for each job of a pool: idle ones first, in the order in which workers take them.

    Args:
        only_idle: whether to return fewer if too few are idle. Otherwise jobs take busy ones, and then share them.
    """
    topology = read_topology()
    busy = find_busy_cpus()
    seats = _put_idle_seats_first(topology, topology.seats(len(topology.list_cpus())), busy)
    cpus = [seat.cpus[0] for seat in seats]
    if only_idle:
        return [cpu for cpu in cpus if cpu not in busy][:num_jobs]
    return list(islice(cycle(cpus), num_jobs))


def _put_idle_seats_first(topology: Topology, seats: Sequence[Seat], busy: set[int]) -> list[Seat]:
    """Return the seats on idle cores, then those that share a core with a busy hardware thread, then the busy ones."""
    of_busy_cores = {cpu for core in topology.cores if not busy.isdisjoint(core.cpus) for cpu in core.cpus}
    return sorted(seats, key=lambda seat: (not of_busy_cores.isdisjoint(seat.cpus), not busy.isdisjoint(seat.cpus)))
