"""Rings through hosts with several ranks. There is one ring per rank of a host, and each uses another NIC.

Ring c visits all ranks of a host from its rank c on, and goes from the last of them to rank c of the next host, over
that rank's rail. So all NICs are in use. If the hosts are symmetric, all ranks do the same: 1 in g parts of what a
rank sends in a step leaves the host, the others stay inside. (NCCL makes such rings, its channels, if hosts have
several NICs.)
"""

from collections import Counter
from dataclasses import replace
from itertools import pairwise

import numpy as np

from hardware.simulated.network.plans import Plan, TransferStep


def on_rails(ring: Plan, hosts: np.ndarray) -> Plan:
    """Return the plan of a ring spread over as many rings as the host with the fewest ranks has ranks.

    The plan stays as it is if some host has only one rank, or if there is only one host.

    Args:
        ring: a plan in whose every step all ranks send a part to the next rank.
        hosts: the host of each rank, shape (ranks,).
    """
    ring_ranks = rings(hosts)
    if len(ring_ranks) == 1:
        return ring
    sources, destinations, fractions = edges([[*ranks, ranks[0]] for ranks in ring_ranks])
    rounds = [
        (TransferStep(sources, destinations, step.payload_bytes[0] * fractions), times) for step, times in ring.rounds
    ]
    return replace(ring, rounds=tuple(rounds), rings=len(ring_ranks))


def rings(hosts: np.ndarray) -> list[list[int]]:
    """Return the ranks of each ring in order. With one host or one rail, there is one ring through all ranks."""
    groups = [np.flatnonzero(hosts == host).tolist() for host in dict.fromkeys(hosts.tolist())]
    num_rings = min(map(len, groups))
    if 1 in (num_rings, len(groups)):
        return [list(range(len(hosts)))]
    ring_ranks: list[list[int]] = [[] for _ in range(num_rings)]
    for first, ring in enumerate(ring_ranks):
        for group in groups:
            ring.extend(group[first:] + group[:first])
    return ring_ranks


def edges(paths: list[list[int]]) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return the sources and destinations of all hops on these paths, and the fraction of paths with each hop.

    All three have shape (edges,).
    """
    times = Counter(edge for path in paths for edge in pairwise(path))
    sources, destinations = np.array(list(times)).T
    return sources, destinations, np.array(list(times.values())) / len(paths)
