"""Which samples a worker sees, in which order, and in whose memory their rows lie.

The order is a function of (seed, epoch), never of timing. A *position* counts samples over the whole run: position
`epoch * rows + i` is the i-th sample of that epoch's permutation.

    partitioned          one order of all rows; every worker takes the next part of it
    replicated           every worker has an order of its own of all rows
    sharded_per_node     every node has rows and an order of its own; its workers take the next part of it
    replicated_per_node  as partitioned, over a copy of the rows in each node's memory
                         (the last two: DimmWitted, Zhang and Re, VLDB 2014, section 3.4: Sharding, FullReplication)

Others: `local_policies.py`, where each worker has its own shard; `streaming.py`, where servers send them rows.
"""

import threading
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Annotated, ClassVar, Literal, override

import numpy as np
import torch

from harness.errors import require
from harness.rules import Component, Why
from harness.sampling.order import LONG_EPOCH
lazy from harness.problems.base import Problem

Unpermuted = Annotated[Literal["index", "storage"], Why("permuting would copy all rows for every worker")]


@dataclass(frozen=True)
class Share:
    """The rows that one worker visits, and how it divides them with other workers that visit the same rows.

    Args:
        first: the first row.
        stop: one beyond the last row.
        workers: the number of workers that take batches from the same order of these rows.
        index: this worker's index among those workers.
        pool: the index of the counter from which asynchronous workers claim samples.
        budget: the number of samples that are claimed from that counter in the whole run.
        stream: a part of the random seed that makes this order differ from others.
        node: the node whose memory holds the rows; None leaves that to the hardware's settings.
        own: the rows to visit, int32, ascending, counted from `first`; None for all rows.
    """

    first: int
    stop: int
    workers: int
    index: int
    pool: int
    budget: int
    stream: tuple[int, ...] = ()
    node: int | None = None
    own: np.ndarray | None = field(default=None, compare=False)

    @property
    def rows(self) -> int:
        """The number of rows that are visited in an epoch."""
        return self.extent if self.own is None else len(self.own)

    @property
    def extent(self) -> int:
        """The number of rows from `first` to `stop`. The counter `pool` hands out so many samples in an epoch."""
        return self.stop - self.first


@dataclass(frozen=True)
class DataPolicy(Component, ABC):
    """The rule by which samples are assigned to workers.

    Args:
        order: the order in which rows are visited. index: a new permutation every epoch, rows stay where they are;
            storage: the order in which they are stored; permuted: as index, but workers copy the rows into that order
            at the beginning of every epoch, on the clock, so that native kernels read memory sequentially.
    """

    per_node: ClassVar[bool] = False  # whether each node visits rows in its own memory

    order: Literal["index", "storage", "permuted"]

    @property
    def moves_rows(self) -> bool:
        """Whether rows are copied before they are visited."""
        return self.per_node or self.order == "permuted"

    @property
    def weighs_by_size(self) -> bool:
        """Whether each worker's gradients are weighted by the number of samples that `parts` gives it."""
        return False

    def servers(self) -> int:
        """Return the number of data servers: ranks beyond the workers and the algorithm's servers."""
        return 0

    def at_hand(self) -> DataPolicy:
        """Return the policy that yields the same samples without data servers."""
        return self

    def parts(self, problem: Problem, num_workers: int, seed: int) -> list[np.ndarray] | None:
        """Return the samples of every worker, int32, ascending; None if no worker has samples of its own."""
        return None

    @abstractmethod
    def share(self, num_samples: int, budget: int, rank: int, nodes: Sequence[int]) -> Share:
        """Return the rows that a worker visits, before `parts` narrows them.

        Args:
            num_samples: size of the data set.
            budget: the number of samples in the whole run, over all workers.
            nodes: the node of every rank.
        """

    def sequence(self, share: Share, length: int, seed: int, epoch: int = 0) -> torch.Tensor:
        """Return the row indices at the first `length` positions of a share's order, starting from `epoch`.

        Returns:
            int32 tensor of shape (length,), row numbers counted from the share's first row, in [0, share.extent). Do
            not write to it: it may be shared.
        """
        find_cached = _long_sequence if share.rows > LONG_EPOCH else _sequence
        # Round up to whole epochs, so that a run and its baselines find the same cached sequence.
        drawn_length = (length + share.rows - 1) // share.rows * share.rows
        is_shuffled = self.order != "storage"
        with _cache_lock:  # without the lock, two threads could both miss the cache, and each make a sequence
            sequence = find_cached(share.rows, drawn_length, (seed, *share.stream), is_shuffled, epoch)
        visits = sequence.visits()
        if drawn_length > length:
            visits = torch.from_numpy(visits.numpy()[:length])
        # numpy does the indexing, so that the simulator charges nothing for it.
        return visits if share.own is None else torch.from_numpy(share.own[visits.numpy()])


@dataclass(frozen=True)
class Partitioned(DataPolicy):
    """One global order; every worker takes the next samples, so that each is used exactly once per epoch."""

    @override
    def share(self, num_samples: int, budget: int, rank: int, nodes: Sequence[int]) -> Share:
        return shared_by_all(num_samples, budget, rank, len(nodes))


@dataclass(frozen=True)
class Replicated(DataPolicy):
    """Every worker visits the whole data set in an order of its own."""

    order: Unpermuted

    @override
    def share(self, num_samples: int, budget: int, rank: int, nodes: Sequence[int]) -> Share:
        return Share(0, num_samples, workers=1, index=0, pool=0, budget=budget, stream=(rank,))


@dataclass(frozen=True)
class ShardedPerNode(DataPolicy):
    """Each NUMA node holds its own rows, in proportion to its workers, and those workers visit only these rows.

    A node uses each of its rows exactly once per epoch. It stops when it has spent its part of the budget, whatever
    the other nodes have done by then.
    """

    per_node: ClassVar[bool] = True

    def share(self, num_samples: int, budget: int, rank: int, nodes: Sequence[int]) -> Share:
        """Return the rows of the worker's node, divided among the workers of that node.

        Raises:
            UserError: if there are fewer rows than workers.
        """
        workers = len(nodes)
        node = nodes[rank]
        rule = f"must leave a row to each of {workers} workers with data=sharded_per_node"
        require(num_samples >= workers, "the training set", rule, num_samples)
        workers_before = sum(other < node for other in nodes)
        node_workers = nodes.count(node)

        def find_node_range(amount: int) -> tuple[int, int]:
            """Return the start and the stop of this node's part of `amount`, in proportion to its workers."""
            return amount * workers_before // workers, amount * (workers_before + node_workers) // workers

        first, stop = find_node_range(num_samples)
        whole_epochs, leftover_samples = divmod(budget, num_samples)
        leftover_start, leftover_stop = find_node_range(leftover_samples)
        node_budget = whole_epochs * (stop - first) + leftover_stop - leftover_start
        index = nodes[:rank].count(node)
        stream = (node,) if node_workers < workers else ()  # a single node has the same order as `Partitioned`
        return Share(first, stop, node_workers, index, pool=node, budget=node_budget, stream=stream, node=node)


@dataclass(frozen=True)
class ReplicatedPerNode(Partitioned):
    """One global order, divided as by `Partitioned`, over a copy of all rows in each node's memory."""

    per_node: ClassVar[bool] = True

    @override
    def share(self, num_samples: int, budget: int, rank: int, nodes: Sequence[int]) -> Share:
        return replace(super().share(num_samples, budget, rank, nodes), node=nodes[rank])


def shared_by_all(num_samples: int, budget: int, rank: int, num_workers: int) -> Share:
    """Return a share of all rows, in one order from which every worker takes the next samples."""
    return Share(0, num_samples, workers=num_workers, index=rank, pool=0, budget=budget)


class _Sequence:
    """Some epochs of an order, seeded by `key`. The first thread that needs them draws them, and the others wait."""

    def __init__(self, rows: int, length: int, key: tuple[int, ...], shuffled: bool, epoch: int) -> None:
        self._rows = rows
        self._length = length
        self._key = key
        self._shuffled = shuffled
        self._epoch = epoch
        self._drawing = threading.Lock()
        self._visits: torch.Tensor | None = None

    def visits(self) -> torch.Tensor:
        """Return the row at every position."""
        with self._drawing:
            if self._visits is None:
                self._visits = self._draw_visits()
            return self._visits

    def _draw_visits(self) -> torch.Tensor:
        rows = self._rows
        epochs = (self._length + rows - 1) // rows
        visits = np.arange(rows, dtype=np.int32)[None]  # (1, rows)
        if epochs != 1:
            visits = visits.repeat(epochs, axis=0)  # (epochs, rows)
        if self._shuffled:
            for epoch in range(epochs):  # in place, since `permutation` takes 8 more bytes a row for the same order
                np.random.default_rng([*self._key, self._epoch + epoch]).shuffle(visits[epoch])
        return torch.from_numpy(visits.reshape(-1)[: self._length])


# These cached constructors return one `_Sequence` for equal arguments, which a run's threads and simulated ranks share.
_sequence = lru_cache(maxsize=8)(_Sequence)
_long_sequence = lru_cache(maxsize=1)(_Sequence)  # for epochs beyond `LONG_EPOCH`, only one order is cached
_cache_lock = threading.Lock()
