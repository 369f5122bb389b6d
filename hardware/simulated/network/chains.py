"""Broadcasts and reductions in slices that ranks pass on along a chain, as in NCCL.

A chain is a ring (`rails.py`) that begins at the root and ends at the rank before it. The first slice travels hop by
hop; after that all hops are busy at the same time, each with the next slice. A large payload therefore takes about as
long as one hop takes, whatever the number of ranks (NCCL, src/device/broadcast.h and reduce.h).
"""

import numpy as np

from hardware.simulated.network import rails
from hardware.simulated.network.plans import Plan, TransferStep, step


def broadcast(hosts: np.ndarray, payload_bytes: float, root: int, slices: int, in_flight: int) -> Plan:
    """Return the plan that passes slices on from the root, along all rings at once.

    Args:
        hosts: the host of each rank, shape (ranks,).
        payload_bytes: the size of the tensor that the rank `root` sends.
        slices: the number of slices into which each ring's part is cut.
        in_flight: the number of slices that a rank may have in flight at the same time.

    >>> plan = broadcast(np.zeros(3), 6.0, root=1, slices=3, in_flight=1)
    >>> [(one.sources.tolist(), one.destinations.tolist(), times) for one, times in plan.rounds]
    [([1], [2], 1), ([2], [0], 1), ([1, 2], [2, 0], 2)]
    """
    chains = [_rotate_to_root(ring, root) for ring in rails.rings(hosts)]
    return _plan_along_chains(chains, payload_bytes, slices, in_flight)


def reduce(hosts: np.ndarray, payload_bytes: float, root: int, slices: int, in_flight: int) -> Plan:
    """Return the plan that sums slices along all rings, from the rank after the root to the root."""
    chains = [_rotate_to_root(ring, root) for ring in rails.rings(hosts)]
    return _plan_along_chains([[*chain[1:], root] for chain in chains], payload_bytes, slices, in_flight)


def _rotate_to_root(ring: list[int], root: int) -> list[int]:
    begin = ring.index(root)
    return ring[begin:] + ring[:begin]


def _plan_along_chains(chains: list[list[int]], payload_bytes: float, slices: int, in_flight: int) -> Plan:
    """Return the plan that takes the first slice down each chain hop by hop, and then sends on all hops at once."""
    num_ranks = len(chains[0])
    slice_bytes = payload_bytes / slices  # of all chains together
    depth = min(in_flight, slices)
    rounds = []  # pairs of a step and how often it is repeated
    for hop in range(num_ranks - 1):
        if hop > 0 and depth > 1:  # a rank may run `depth` steps ahead, so empty steps make it wait for the first slice
            rounds.append((step(()), depth - 1))
        rounds.append((step((chain[hop], chain[hop + 1], slice_bytes / len(chains)) for chain in chains), 1))
    if slices > 1 and num_ranks > 1:
        sources, destinations, fractions = rails.edges(chains)  # the fraction of the chains that use each hop
        rounds.append((TransferStep(sources, destinations, slice_bytes * fractions), slices - 1))
    return Plan(num_ranks, tuple(rounds), depth, rings=len(chains))
