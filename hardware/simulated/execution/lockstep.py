"""Keeps simulated asynchronous workers from running in lockstep, which real ones never do for long.

Equal workers take exactly equal steps. On a shared model they would all write at one instant and then all read, so that
a gradient would miss only half of the other workers' updates. Their speeds therefore differ a little, and they drift
apart, also after a barrier. Their mean speed stays the same. Native kernels need no help, since their waits for cache
lines already set them apart.

Workers of a server would all push together and then all pull together, so that its link would carry only one direction
at a time. Real TCP connections get unequal shares of a link, so that workers drift apart within a few pushes. Only two
workers with large messages may need a hundred. So simulated pushes begin in turn, but they still overlap.
"""

import numpy as np

from harness.core.program.program import Program

SPEED_SPREAD = 0.015  # the fastest and the slowest worker differ from the mean speed by this fraction
# The next push begins after this fraction of the time that the last one needs on the server's link. Against 2 to 8 real
# hosts at 20 to 100 Mb/s, the mean error was about 40 % with 0, 20 % with 1, and 14 % with fractions from 0.5 to 0.75.
PUSH_SPACING = 0.6


def spread_speeds(program: Program, num_ranks: int) -> dict[int, float]:
    """Return the relative speed of each rank that would otherwise update a shared model in lockstep with others."""
    algorithm = program.algorithm
    num_workers = program.workers(num_ranks)
    if algorithm.synchronous or not algorithm.needs_shared_memory or num_workers == 1:
        return {}
    if algorithm.releases_gil(program.problem):
        return {}
    return dict(enumerate(np.linspace(1 + SPEED_SPREAD, 1 - SPEED_SPREAD, num_workers).tolist()))


def choose_push_spacing(program: Program) -> float:
    """Return the spacing of pushes; 0 if servers wait for rounds, which keep real workers in lockstep too."""
    algorithm = program.algorithm
    has_rounds = algorithm.synchronous or algorithm.known_settings.by_rounds
    return PUSH_SPACING if algorithm.servers() and not has_rounds else 0.0
