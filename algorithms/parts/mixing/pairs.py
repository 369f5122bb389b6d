"""Divides the workers of `ad_psgd` into active and passive ones, and computes how fast pairwise averages mix."""

import numpy as np

from algorithms.base import Preflight
from algorithms.parts.mixing.matrices import Mixing, spectral_gap


def preflight_of_pairs(mixing: Mixing, num_workers: int) -> Preflight:
    """Return a `Preflight` with the spectral gap of pairwise averaging, and a note about unused edges."""
    (matrix,) = mixing.matrices(num_workers)
    side = assign_sides(matrix)
    joined = np.argwhere(np.triu(matrix, 1))  # the edges of the graph, each once
    left_out = sum(side[first] == side[second] for first, second in joined)
    edges = "edges of algorithm/mixing join workers of one side (active or passive)"
    gap = spectral_gap([expected_exchange(matrix)])
    notes = list(mixing.notices(num_workers))
    if left_out:
        notes.append(f"{left_out} of {len(joined)} {edges} and are left out")
    return Preflight(metrics={"mixing/spectral_gap": gap}, notes=notes, period=1)


def assign_sides(matrix: np.ndarray) -> list[int]:
    """Return 0 for passive and 1 for active workers, so that active-passive edges connect all workers.

    Args:
        matrix: the symmetric matrix of a connected graph.

    >>> assign_sides(np.ones((4, 4)))
    [0, 1, 0, 1]
    """
    parity = [rank % 2 for rank in range(len(matrix))]
    crossing = np.not_equal.outer(parity, parity) * matrix  # only the edges between an even and an odd rank
    if min(_measure_distances(crossing)) < 0:  # these do not connect all workers, so alternate by distance from rank 0
        return [distance % 2 for distance in _measure_distances(matrix)]
    return parity


def expected_exchange(matrix: np.ndarray) -> np.ndarray:
    """Return the expected mixing matrix of one pairwise average, if all active workers start one equally often.

    The matrix of an exchange of i and j is W = I - (e_i - e_j)(e_i - e_j)^T / 2, and W^T W = W. So in an exchange the
    mean square distance to the average shrinks at least by the spectral gap of the expected matrix (Lian et al., ICML
    2018, section 4).

    >>> expected_exchange(np.ones((2, 2)))
    array([[0.5, 0.5],
           [0.5, 0.5]])
    """
    side = np.array(assign_sides(matrix))
    drawn = matrix * np.outer(side, 1 - side)  # row i: the probability that active worker i draws each passive worker
    drawn /= np.maximum(drawn.sum(axis=1, keepdims=True), np.finfo(float).tiny) * max(1, side.sum())
    pairs = drawn + drawn.T
    return np.eye(len(matrix)) - (np.diag(pairs.sum(axis=1)) - pairs) / 2


def _measure_distances(matrix: np.ndarray) -> list[int]:
    """Return the number of edges from rank 0 to each worker; -1 if there is no path."""
    distances = [-1] * len(matrix)
    reached = [0]
    distance = 0
    while reached:
        for rank in reached:
            distances[rank] = distance
        distance += 1
        unreached = [rank for rank, hops in enumerate(distances) if hops < 0]
        reached = [rank for rank in unreached if matrix[rank, reached].any()]
    return distances
