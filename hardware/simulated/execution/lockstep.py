"""Keeps simulated asynchronous workers from running in lockstep, which real ones never do for long.

Equal workers take exactly equal steps. On a shared model they would all write at one instant and then all read, so that
a gradient would miss only half of the other workers' updates. Their speeds therefore differ a little, and they drift
apart, also after a barrier. Their mean speed stays the same. Native kernels need no help, since their waits for cache
lines already set them apart. Workers of a server are set apart by `communication/push_queue.py`.
"""

from collections.abc import Mapping

import numpy as np

from harness.core.program.program import Program

SPEED_SPREAD = 0.015  # the fastest and the slowest worker differ from the mean speed by this fraction


def spread_speeds(
    program: Program, num_ranks: int, stragglers: Mapping[int, float], slowdowns: Mapping[int, Mapping[float, float]]
) -> dict[int, float]:
    """Return the relative speed of each rank that would otherwise update a shared model in lockstep with others.

    Stragglers and ranks with slowdowns get the lowest speeds, since a higher one might cancel their factor.
    """
    algorithm = program.algorithm
    num_workers = program.workers(num_ranks)
    if algorithm.synchronous or not algorithm.needs_shared_memory or num_workers == 1:
        return {}
    if algorithm.releases_gil(program.problem):
        return {}
    factors = {}
    for rank in range(num_workers):
        slowdown = max(slowdowns.get(rank, {}).values(), default=1.0)
        factors[rank] = stragglers.get(rank, 1.0) * slowdown
    ranks = sorted(factors, key=lambda rank: factors[rank])
    speeds = np.linspace(1 + SPEED_SPREAD, 1 - SPEED_SPREAD, num_workers).tolist()
    return dict(zip(ranks, speeds, strict=True))


def find_asynchronous_servers(program: Program, num_ranks: int) -> range:
    """Return the ranks of the servers, unless these wait for rounds, which keep real workers in lockstep too."""
    algorithm = program.algorithm
    if algorithm.synchronous or algorithm.known_settings.by_rounds:
        return range(0)
    first = program.workers(num_ranks)
    return range(first, first + algorithm.servers())
