"""Graphs of workers, in which an edge from i to j means that i sends its model to j."""

from dataclasses import dataclass
from math import isqrt
from typing import override

import numpy as np

from algorithms.parts.mixing.matrices import Mixing
from harness.errors import require
from harness.rules import Natural, Several


@dataclass(frozen=True)
class Ring(Mixing):
    """Every worker averages with the one before and the one after it."""

    @override
    def receivers(self, num_workers: int, step: int) -> list[set[int]]:
        return [{(rank - 1) % num_workers, (rank + 1) % num_workers} - {rank} for rank in range(num_workers)]


@dataclass(frozen=True)
class Torus(Mixing):
    """Every worker averages with its neighbours in a grid that wraps around. The grid is as square as possible."""

    @override
    def notices(self, num_workers: int) -> list[str]:
        if num_workers < 4 or _count_grid_rows(num_workers) > 1:
            return []
        return [f"algorithm/mixing=torus of {num_workers} workers is one row of a grid: it is a ring"]

    @override
    def receivers(self, num_workers: int, step: int) -> list[set[int]]:
        rows = _count_grid_rows(num_workers)
        columns = num_workers // rows

        def find_neighbours(rank: int) -> set[int]:
            row, column = divmod(rank, columns)
            beside = {row * columns + (column + hop) % columns for hop in (-1, 1)}
            return (beside | {(row + hop) % rows * columns + column for hop in (-1, 1)}) - {rank}

        return [find_neighbours(rank) for rank in range(num_workers)]


@dataclass(frozen=True)
class Exponential(Mixing):
    """Every worker sends to the workers 1, 2, 4, ... ranks ahead (Assran et al., ICML 2019, appendix A)."""

    @override
    def receivers(self, num_workers: int, step: int) -> list[set[int]]:
        hops = [2**power for power in range((num_workers - 1).bit_length())]
        return [{(rank + hop) % num_workers for hop in hops} for rank in range(num_workers)]


@dataclass(frozen=True)
class OnePeerExponential(Mixing):
    """Every worker sends to a single peer in each step; the peer is 1, 2, 4, ... ranks ahead in turn.

    With 2^n workers, n steps give the exact average (Assran et al., ICML 2019, appendix A; Ying et al., NeurIPS 2021,
    lemma 1).
    """

    @override
    def period(self, num_workers: int) -> int:
        return max(1, (num_workers - 1).bit_length())

    @override
    def receivers(self, num_workers: int, step: int) -> list[set[int]]:
        return [{(rank + 2**step) % num_workers} - {rank} for rank in range(num_workers)]


@dataclass(frozen=True)
class Complete(Mixing):
    """Every worker averages with all others."""

    @override
    def receivers(self, num_workers: int, step: int) -> list[set[int]]:
        return [set(range(num_workers)) - {rank} for rank in range(num_workers)]


@dataclass(frozen=True)
class Star(Mixing):
    """Every worker averages with rank 0."""

    @override
    def receivers(self, num_workers: int, step: int) -> list[set[int]]:
        return [set(range(1, num_workers)), *({0} for _ in range(1, num_workers))]


@dataclass(frozen=True)
class RandomRegular(Mixing):
    """Every worker averages with equally many others, drawn by pairing ends of edges (Steger and Wormald, 1999).

    Args:
        degree: the number of neighbours of each worker; with too few workers the graph is complete.
        seed: the seed of the random graph.
    """

    degree: Several
    seed: Natural

    @override
    def receivers(self, num_workers: int, step: int) -> list[set[int]]:
        """Return a random graph.

        Raises:
            UserError: if the degree and the number of workers are both odd, since there is no such graph.
        """
        if num_workers <= self.degree + 1:
            return Complete(self.weighting).receivers(num_workers, step)
        rule = f"must be even with an odd number of workers ({num_workers})"
        require(num_workers * self.degree % 2 == 0, "algorithm.mixing.degree", rule, self.degree)
        random = np.random.default_rng((self.seed, num_workers, self.degree))
        while True:
            graph = _pair_edge_ends(num_workers, self.degree, random)
            if graph is not None and _is_connected(graph):
                return graph


def _count_grid_rows(num_workers: int) -> int:
    """Return the number of rows of the squarest grid."""
    return max(rows for rows in range(1, isqrt(num_workers) + 1) if num_workers % rows == 0)


def _pair_edge_ends(num_workers: int, degree: int, random: np.random.Generator) -> list[set[int]] | None:
    """Pair the ends of edges at random, and return the graph; None if the remaining ends cannot form edges."""
    graph: list[set[int]] = [set() for _ in range(num_workers)]
    ends = np.repeat(np.arange(num_workers), degree)
    while len(ends):
        unpaired = []
        for first, second in random.permutation(ends).reshape(-1, 2).tolist():
            if first == second or second in graph[first]:
                unpaired += [first, second]
            else:
                graph[first].add(second)
                graph[second].add(first)
        if len(unpaired) == len(ends):
            return None
        ends = np.array(unpaired, dtype=int)
    return graph


def _is_connected(graph: list[set[int]]) -> bool:
    visited = set()
    reached = {0}
    while reached:
        visited |= reached
        reached = {neighbour for rank in reached for neighbour in graph[rank]} - visited
    return len(visited) == len(graph)
