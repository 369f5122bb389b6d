"""Collectives that send as little as possible between hosts, or between sites.

Between sites this assumes a library that knows the sites, and whose buffers are large enough for the latency.
`+hardware.protocol.algorithms={all_reduce: rail_rings}` gives NCCL's flat rings instead.
"""

import numpy as np

from hardware.simulated.network import plans
from hardware.simulated.network.plans import Plan, TransferStep, step


def hierarchical_all_reduce(hosts: np.ndarray, payload_bytes: float) -> Plan:
    """Return the plan of a reduce-scatter inside hosts, an all-reduce between them and an all-gather inside.

    If hosts have different numbers of ranks, the first rank of each host exchanges the whole payload on behalf of its
    host instead.

    Args:
        hosts: the host of each rank, shape (ranks,).
        payload_bytes: the size of the tensor.
    """
    groups = [np.flatnonzero(hosts == host) for host in dict.fromkeys(hosts.tolist())]  # the ranks of each host
    if len({len(group) for group in groups}) > 1:
        return _plan_through_first_ranks(len(hosts), groups, payload_bytes)
    per_host = len(groups[0])
    inside = _plan_rings(len(hosts), groups, payload_bytes / per_host, num_steps=per_host - 1)
    rails = list(np.stack(groups, axis=1))  # rail i has the i-th rank of every host
    between = _plan_rings(len(hosts), rails, payload_bytes / per_host / len(groups), num_steps=2 * (len(groups) - 1))
    return plans.one_by_one(len(hosts), inside, between, inside)


def across_sites(kind: str, hosts: np.ndarray, sites: np.ndarray, payload_bytes: float) -> Plan:
    """Return the plan of an all_reduce, reduce_scatter or all_gather whose ranks are on several sites.

    A reduce-scatter goes around rings inside hosts, then between the hosts of a site, then between sites. An all-gather
    does so backwards, and an all-reduce does both. With M sites, each half sends (M - 1) / M of the payload over the
    link of every site. If sites or hosts differ in their numbers of ranks, an all-reduce has only the level of sites,
    and the other collectives take one ring.

    Args:
        hosts, sites: the host and the site of each rank, both of shape (ranks,).

    >>> plan = across_sites("all_gather", np.array([0, 0, 1, 1]), np.array([0, 0, 1, 1]), 8.0)
    >>> [(one.sources.tolist(), one.destinations.tolist(), float(one.payload_bytes[0])) for one in plan.steps()]
    [([0, 2, 1, 3], [2, 0, 3, 1], 2.0), ([0, 1, 2, 3], [1, 0, 3, 2], 4.0)]
    """
    _, ranks_per_host = np.unique(hosts, return_counts=True)
    _, ranks_per_site = np.unique(sites, return_counts=True)
    if len(set(ranks_per_host)) > 1 or len(set(ranks_per_site)) > 1:
        if kind == "all_reduce":
            return hierarchical_all_reduce(sites, payload_bytes)  # each site is treated like one host
        return plans.ring_all_gather(len(hosts), payload_bytes)
    ranks_by_host = np.argsort(hosts, kind="stable")
    mesh = ranks_by_host.reshape(len(ranks_per_site), -1, ranks_per_host[0])  # (sites, a site's hosts, a host's ranks)
    outward = []  # the levels of a reduce-scatter
    for axis in (2, 1, 0):  # inside hosts, between the hosts of a site, between sites
        ring_size = mesh.shape[axis]
        payload_bytes /= ring_size  # a rank keeps only its part, which the next level cuts up again
        rings = list(np.moveaxis(mesh, axis, -1).reshape(-1, ring_size))  # a ring's ranks differ only along this axis
        outward.append(_plan_rings(len(hosts), rings, payload_bytes, num_steps=ring_size - 1))
    levels = {"reduce_scatter": outward, "all_gather": outward[::-1], "all_reduce": outward + outward[::-1]}
    return plans.one_by_one(len(hosts), *levels[kind])


def _plan_rings(num_ranks: int, groups: list[np.ndarray], chunk_bytes: float, num_steps: int) -> Plan:
    """Return the plan of one ring per group, all at the same time."""
    if num_steps == 0:
        return Plan(num_ranks, ())
    sources = np.concatenate(groups)
    destinations = np.concatenate([np.roll(group, -1) for group in groups])
    return Plan(num_ranks, ((TransferStep(sources, destinations, np.full(len(sources), chunk_bytes)), num_steps),))


def _plan_through_first_ranks(num_ranks: int, groups: list[np.ndarray], payload_bytes: float) -> Plan:
    """Return the all-reduce in which ranks send to their group's first rank, and only the first ranks form a ring."""
    to_first_ranks = step((int(rank), int(group[0]), payload_bytes) for group in groups for rank in group[1:])
    inward = Plan(num_ranks, rounds=((to_first_ranks, 1),))
    first_ranks = [np.array([group[0] for group in groups])]
    between = _plan_rings(num_ranks, first_ranks, payload_bytes / len(groups), num_steps=2 * (len(groups) - 1))
    return plans.one_by_one(num_ranks, inward, between, plans.reverse(inward))
