"""Graphs of workers from networkx or from a file, either fixed or drawn anew for each step.

With `graphs` above 1, the steps go through that many graphs in turn, as in Epidemic Learning (de Vos et al., NeurIPS
2023). A networkx function that takes a seed draws each of them. Any other graph keeps its shape, and the workers are
shuffled over its nodes. A single graph may be disconnected then, as long as all of them together connect the workers.

Loops and repeated edges change nothing. The weights of edges always come from `weighting`.
"""

from abc import abstractmethod
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import cached_property
from importlib import import_module
from typing import Any, override

import numpy as np

from algorithms.parts.mixing.edge_file import EdgeList, read_edges
from algorithms.parts.mixing.matrices import Mixing
from harness.environment.sizes import MIXED_GRAPHS
from harness.errors import UserError, require
from harness.rules import Count, Natural
from harness.signatures import read_signature
from harness.state.random_streams import forked_generators

Graph = list[set[int]]  # for each node, the nodes that it sends to

_GENERATOR = "algorithm.mixing.generator"
_PATH = "algorithm.mixing.path"
# In these generators `n` is not the number of nodes, which is exponential in `n` or a power of it. The number of
# workers as `n` would exhaust the memory.
_OTHER_N = ("hypercube_graph", "binomial_tree", "dorogovtsev_goltsev_mendes_graph", "mycielski_graph", "sudoku_graph")


@dataclass(frozen=True)
class DrawnGraphs(Mixing):
    """A period of graphs, which are drawn and checked once.

    Args:
        graphs: the number of graphs, through which the steps go in turn; 1 for a fixed graph.
        seed: the seed of the draws.
    """

    graphs: Count
    seed: Natural

    @abstractmethod
    def _draw_graph(self, num_workers: int, random: np.random.Generator) -> Graph:
        """Return one graph with a node for each worker."""

    @abstractmethod
    def _explain_connecting(self) -> tuple[str, str]:
        """Return the setting that names the graph, with its value, and the fix for a graph that is not connected."""

    @override
    def period(self, num_workers: int) -> int:
        MIXED_GRAPHS.check(self.graphs, "algorithm.mixing.graphs")
        return self.graphs

    @override
    def receivers(self, num_workers: int, step: int) -> Graph:
        if num_workers == 1:  # a run is compared with itself on one worker, whatever size its graph has
            return [set()]
        if num_workers not in self._drawn:
            self._drawn[num_workers] = self._draw_period(num_workers)
        return self._drawn[num_workers][step]

    @cached_property
    def _drawn(self) -> dict[int, list[Graph]]:
        """The graphs of a period, by the number of workers."""
        return {}

    def _draw_period(self, num_workers: int) -> list[Graph]:
        """Draw the graphs of a period, and refuse them unless their union has a path from each worker to each other."""
        graphs = []
        union: Graph = [set() for _ in range(num_workers)]
        for step in range(self.period(num_workers)):
            graph = self._draw_graph(num_workers, np.random.default_rng((self.seed, step)))
            self._check_weighting(graph)
            graphs.append(graph)
            for joined, receivers in zip(union, graph, strict=True):
                joined |= receivers
        directions = [(union, "from worker 0 to worker {}"), (_reverse_edges(union), "from worker {} to worker 0")]
        for graph, way in directions:
            unreached = _find_unreached(graph)
            if unreached:
                source, fix = self._explain_connecting()
                missing_path = way.format(min(unreached))
                raise UserError(f"{source} has no path {missing_path}, so models would never agree: {fix}")
        return graphs

    def _check_weighting(self, graph: Graph) -> None:
        """Refuse Metropolis weights on a directed graph with unequal degrees, where they would not keep the average."""
        senders = _reverse_edges(graph)
        is_regular = len({*map(len, graph), *map(len, senders)}) == 1
        fits = self.weighting == "uniform" or is_regular or senders == graph
        rule = "must be uniform on a directed graph with unequal degrees, with algorithm=stochastic_gradient_push"
        require(fits, "algorithm.mixing.weighting", rule, self.weighting)

    def _shuffle_nodes(self, graph: Graph, random: np.random.Generator) -> Graph:
        """Return the graph with the workers in random places. With `graphs=1` it is returned unchanged."""
        if self.graphs == 1:
            return graph
        ranks = random.permutation(len(graph)).tolist()
        shuffled: Graph = [set() for _ in graph]
        for node, receivers in enumerate(graph):
            shuffled[ranks[node]] = {ranks[receiver] for receiver in receivers}
        return shuffled


@dataclass(frozen=True)
class Networkx(DrawnGraphs):
    """Every worker averages with its neighbours in a graph of networkx. Workers take the nodes in sorted order.

    Args:
        generator: the name of a function of networkx, or `module.function`, that returns a graph.
        arguments: the function's arguments by name. `n` is the number of workers by default, and `seed` is drawn.
            That seed also seeds the global generators of torch, NumPy and Python while the function runs.
    """

    generator: str
    arguments: dict[str, Any] = field(hash=False)

    @override
    def notices(self, num_workers: int) -> list[str]:
        if num_workers > 1 and import_module("networkx").is_weighted(self._call_generator(num_workers, self.seed)):
            source = f"{_GENERATOR}={self.generator}"
            return [f"the edges of {source} have weights: algorithm.mixing.weighting replaces them"]
        return []

    @override
    def _draw_graph(self, num_workers: int, random: np.random.Generator) -> Graph:
        drawn = self._call_generator(num_workers, int(random.integers(2**32)))
        try:
            nodes = sorted(drawn)
        except TypeError:  # the nodes have several types
            nodes = list(drawn)
        ranks = {node: rank for rank, node in enumerate(nodes)}
        edges = [(ranks[sender], ranks[receiver]) for sender, receiver in drawn.edges()]
        graph = _join_nodes(num_workers, edges, drawn.is_directed())
        is_random = "seed" in read_signature(self._find_function()).parameters
        return graph if is_random else self._shuffle_nodes(graph, random)

    @override
    def _explain_connecting(self) -> tuple[str, str]:
        fix = "choose arguments that give more edges, another algorithm.mixing.seed, or more algorithm.mixing.graphs"
        return f"{_GENERATOR}={self.generator}", fix

    def _find_function(self) -> Callable[..., Any]:
        module, _, name = self.generator.removeprefix("nx.").rpartition(".")
        rule = "must name a function of networkx, such as watts_strogatz_graph, or module.function"
        try:
            function = getattr(import_module(module or "networkx"), name)
        except (ImportError, AttributeError, TypeError) as error:
            raise UserError(f"{_GENERATOR} {rule}, got {self.generator} ({error})", _GENERATOR) from error
        require(callable(function), _GENERATOR, rule, self.generator)
        return function

    def _call_generator(self, num_workers: int, seed: int) -> Any:
        """Return the generator's networkx graph, which has a node for each worker."""
        function = self._find_function()
        parameters = read_signature(function).parameters
        source = f"{_GENERATOR}={self.generator}"
        arguments = dict(self.arguments)
        rule = "must be left out: set algorithm.mixing.seed"
        require("seed" not in arguments, "algorithm.mixing.arguments.seed", rule, arguments.get("seed"))
        if "n" in parameters and not self.generator.endswith(_OTHER_N):
            arguments.setdefault("n", num_workers)
        if "seed" in parameters:
            arguments["seed"] = seed
        try:
            with forked_generators(seed % 2**32):
                graph = function(**arguments)
        except Exception as error:  # generators raise many types for bad arguments
            names = [name for name in parameters if name not in ("seed", "create_using", "backend", "backend_kwargs")]
            fix = f"set its arguments ({', '.join(names)}) as +algorithm.mixing.arguments.NAME=VALUE"
            raise UserError(f"{source} fails for {num_workers} workers ({error}): {fix}", _GENERATOR) from error
        is_graph = isinstance(graph, import_module("networkx").Graph)
        require(is_graph, _GENERATOR, f"must return a graph of networkx, and no {type(graph).__name__}", self.generator)
        _check_size(source, len(graph), num_workers, "change algorithm.mixing.arguments")
        return graph


@dataclass(frozen=True)
class EdgeFile(DrawnGraphs):
    """Every worker averages with its neighbours in the graph of a file; `edge_file.py` has the format.

    Args:
        path: the file.
        directed: whether the first node of an edge only sends to the second, and gets nothing back.
    """

    path: str | None
    directed: bool

    @override
    def notices(self, num_workers: int) -> list[str]:
        notes = []
        source = f"{_PATH}={self.path}"
        if self._edges.has_weights:
            notes.append(f"only two columns of {source} are read: algorithm.mixing.weighting gives the weights")
        if self._edges.may_have_row_numbers:
            readings = "is read as an edge and its weight, but may be a row number and an edge"
            fix = "name all columns in a header, such as source,target,weight or index,source,target"
            notes.append(f"each line of {source} {readings}: {fix}")
        return notes

    @override
    def _draw_graph(self, num_workers: int, random: np.random.Generator) -> Graph:
        _check_size(f"{_PATH}={self.path}", self._edges.num_nodes, num_workers, self._extend_fix("name another file"))
        return self._shuffle_nodes(_join_nodes(num_workers, self._edges.edges, self.directed), random)

    @override
    def _explain_connecting(self) -> tuple[str, str]:
        return f"{_PATH}={self.path}", self._extend_fix("add edges (workers count from 0)")

    def _extend_fix(self, fix: str) -> str:
        """Return `fix`, with further advice if the file's first column may be row numbers instead of nodes."""
        if self._edges.may_have_row_numbers:
            return f"{fix}; if each line begins with a row number, add the header index,source,target"
        return fix

    @cached_property
    def _edges(self) -> EdgeList:
        """The file's graph, which is read once before workers start."""
        require(self.path is not None, _PATH, "must name a file with an edge on each line", self.path)
        return read_edges(str(self.path), _PATH)


def _check_size(source: str, num_nodes: int, num_workers: int, fix: str) -> None:
    if num_nodes != num_workers:
        sizes = f"has {num_nodes} nodes, but {num_workers} workers or replicas gossip"
        raise UserError(f"{source} {sizes}: set hardware.num_workers to give each node one, or {fix}")


def _join_nodes(num_nodes: int, edges: Iterable[tuple[int, int]], is_directed: bool) -> Graph:
    graph: Graph = [set() for _ in range(num_nodes)]
    for sender, receiver in edges:
        if sender != receiver:
            graph[sender].add(receiver)
            if not is_directed:
                graph[receiver].add(sender)
    return graph


def _reverse_edges(graph: Graph) -> Graph:
    senders: Graph = [set() for _ in graph]
    for sender, receivers in enumerate(graph):
        for receiver in receivers:
            senders[receiver].add(sender)
    return senders


def _find_unreached(graph: Graph) -> set[int]:
    """Return the nodes to which no path leads from node 0."""
    unreached = set(range(1, len(graph)))
    waiting = [0]
    while waiting:
        reached = graph[waiting.pop()] & unreached
        unreached -= reached
        waiting += reached
    return unreached
