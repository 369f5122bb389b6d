"""Divides the workers of `ad_psgd` into active and passive ones, and computes how fast pairwise averages mix."""

import numpy as np

from algorithms.base import Preflight
from algorithms.parts.mixing.matrices import Mixing, spectral_gap


def preflight_of_pairs(mixing: Mixing, num_workers: int) -> Preflight:
    """Return a `Preflight` with the spectral gap of pairwise averaging, and a note about unused edges."""
    (matrix,) = mixing.matrices(num_workers)
    side = assign_sides(matrix)  # an active worker starts each average, and always with a passive neighbour
    joined = np.argwhere(np.triu(matrix, 1))  # the edges of the graph, each once
    left_out = sum(side[first] == side[second] for first, second in joined)
    gap = spectral_gap([expected_exchange(matrix)])
    notes = list(mixing.notices(num_workers))
    if left_out:
        fault = "join workers of one side (active or passive) and are left out"
        notes.append(f"{left_out} of {len(joined)} edges of algorithm/mixing {fault}")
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
    if -1 not in _measure_distances(crossing):  # these edges lead from rank 0 to every worker
        return parity
    return [distance % 2 for distance in _measure_distances(matrix)]  # each worker then has a partner


def expected_exchange(matrix: np.ndarray) -> np.ndarray:
    """Return the expected mixing matrix of one pairwise average, if all active workers start one equally often.

    The matrix of an exchange of i and j is W = I - (e_i - e_j)(e_i - e_j)^T / 2, and W^T W = W. So in an exchange the
    mean square distance to the average shrinks at least by the spectral gap of the expected matrix (Lian et al., ICML
    2018, section 4).

    >>> expected_exchange(np.ones((2, 2)))
    array([[0.5, 0.5],
           [0.5, 0.5]])
    """
    is_active = np.array(assign_sides(matrix))
    drawn = matrix * np.outer(is_active, 1 - is_active)  # keeps the weights from active rows to passive columns
    row_sums = np.maximum(drawn.sum(axis=1, keepdims=True), np.finfo(float).tiny)  # avoids 0 / 0 in passive rows
    drawn /= row_sums * max(1, is_active.sum())  # [i, j]: the probability that i starts the next average, and draws j
    pairs = drawn + drawn.T
    laplacian = np.diag(pairs.sum(axis=1)) - pairs  # the expectation of (e_i - e_j)(e_i - e_j)^T
    return np.eye(len(matrix)) - laplacian / 2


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
