"""Checks the edges of any graph of links, and finds the routes through it by Dijkstra's algorithm."""

from heapq import heappop, heappush
from typing import Any


def is_edge(edge: Any) -> bool:
    """Return whether a setting is a list [one end, other end, latency in s, bytes/s] with valid numbers."""
    if not isinstance(edge, list) or len(edge) != 4:
        return False
    start, end, latency_s, bytes_per_s = edge
    has_names = isinstance(start, str) and isinstance(end, str)
    has_numbers = isinstance(latency_s, (int, float)) and isinstance(bytes_per_s, (int, float))
    return has_names and has_numbers and latency_s >= 0 and bytes_per_s > 0


def find_shortest_paths(source: str, directed: list[tuple]) -> dict[str, tuple[str, ...]]:
    """Return the nodes of the shortest path to each node. Ties are broken by fewest hops, then by name.

    Args:
        directed: a tuple (from, to, latency in s, bytes/s) for each link.
    """
    neighbours: dict[str, list[tuple[str, float]]] = {}
    for start, end, latency_s, _ in directed:
        neighbours.setdefault(start, []).append((end, latency_s))
    paths: dict[str, tuple[str, ...]] = {}
    heap: list[tuple[float, int, tuple[str, ...]]] = [(0.0, 1, (source,))]
    while heap:
        length_s, hops, path = heappop(heap)
        if path[-1] not in paths:
            paths[path[-1]] = path
            for node, latency_s in neighbours.get(path[-1], []):
                heappush(heap, (length_s + latency_s, hops + 1, (*path, node)))
    return paths
