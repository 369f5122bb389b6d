"""Mixing matrices of decentralised algorithms: which workers average with each other, and with which weights.

    w_i  <-  sum_j W[i, j] w_j          W[i, j] > 0 only where worker j sends to worker i

    weighting=metropolis  W[i, j] = 1 / (1 + max(degree of i, degree of j)), and W[i, i] is what is left of 1; doubly
                          stochastic on undirected and regular graphs (Xiao, Boyd and Lall, IPSN 2005)
    weighting=uniform     a sender's column is 1 / (1 + its degree) everywhere: column stochastic, as push-sum asks for;
                          doubly stochastic too where all have the same degree

The spectral gap, 1 - |lambda_2|, measures how fast models mix: with a symmetric W the models' distance from their
average shrinks by at least 1 - gap at every step. Graphs that change with time go through a period of matrices;
lambda_2 is then taken from their product, and normalised to one step.
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import cached_property
from itertools import chain
from typing import ClassVar, Literal

import numpy as np
import torch
import torch.distributed as dist

from algorithms.parts.sums import FEW, round_into_, upcast_for_sum
from harness.core.declarations.preflight import Preflight
from harness.environment.sizes import MIXED_WORKERS
from harness.errors import UserError, require
from harness.rules import Component
from harness.state.random_streams import forked_generators

ZERO = 1e-12  # smaller eigenvalues are rounding errors
# The next three constants belong to `Mixing.count_effective_neighbours`.
_GAMMA = 0.5  # gives a long ring about 4 effective neighbours; the rate and epochs of 4 workers suit it on `mnist1d`
_REMEMBERED_STEPS = 10  # older noise has decayed to a thousandth
_FOLLOWED_WORKERS = 64  # the noise of at most this many workers is followed through the graph


@dataclass(frozen=True)
class MixingRow:
    """One worker's row of the mixing matrix in one step, and the workers that it sends to.

    Args:
        own: the weight of this worker's own model, W[i, i].
        receives: the weight W[i, j] of the model that each worker j sends to this worker.
        sends: the workers that this worker sends to.
    """

    own: float
    receives: dict[int, float]
    sends: tuple[int, ...]

    def between(self, rank_of: Callable[[int], int]) -> MixingRow:
        """Return this row with each node of the graph replaced by its rank."""
        receives = {rank_of(node): weight for node, weight in self.receives.items()}
        return MixingRow(self.own, receives, tuple(map(rank_of, self.sends)))


class _SparseMatrix:
    """The nonzero entries of one step's matrix, indexed by row and by column as in the CSR and CSC formats."""

    def __init__(self, matrix: np.ndarray) -> None:
        self._size = len(matrix)
        # Row i, which has the workers that send to i, is entries `_row_starts[i] : _row_starts[i + 1]` of these arrays.
        self._rows, self._columns = np.nonzero(matrix)
        self._weights = matrix[self._rows, self._columns]
        self._row_starts = np.searchsorted(self._rows, np.arange(self._size + 1))
        # Likewise `_column_starts` divides `_receivers` into the workers that each worker sends to.
        senders, self._receivers = np.nonzero(matrix.T)
        self._column_starts = np.searchsorted(senders, np.arange(self._size + 1))

    def make_dense(self) -> np.ndarray:
        matrix = np.zeros((self._size, self._size))
        matrix[self._rows, self._columns] = self._weights
        return matrix

    def make_row(self, rank: int) -> MixingRow:
        entries = slice(self._row_starts[rank], self._row_starts[rank + 1])
        receives = dict(zip(self._columns[entries].tolist(), self._weights[entries].tolist(), strict=True))
        receivers = self._receivers[self._column_starts[rank] : self._column_starts[rank + 1]].tolist()
        self_weight = receives.pop(rank, 0.0)
        return MixingRow(self_weight, receives, sends=tuple(other for other in receivers if other != rank))


@dataclass(frozen=True)
class Mixing(Component, ABC):
    """A graph of workers, and the weights of its edges.

    The graph is computed once for all ranks. Meanwhile the global generators are seeded by the field `seed`, or by 0 in
    a class that has none.

    Args:
        weighting: how edges are weighted; see the module docstring.
    """

    _serves_all_ranks: ClassVar[bool] = True  # ranks share this object and its cached matrices, and need no copies

    weighting: Literal["metropolis", "uniform"]

    @abstractmethod
    def receivers(self, num_workers: int, step: int) -> list[set[int]]:
        """Return for each worker the other workers that it sends to in this step of the period."""

    def period(self, num_workers: int) -> int:
        """Return the number of steps after which the graphs repeat."""
        return 1

    def notices(self, num_workers: int) -> list[str]:
        """Return warnings about the graph for this number of workers, one line each."""
        return []

    def matrices(self, num_workers: int) -> list[np.ndarray]:
        """Return W of every step of a period, float64, shape (workers, workers)."""
        return [matrix.make_dense() for matrix in self._weigh_graphs(num_workers)]

    def rows(self, num_workers: int, rank: int) -> list[MixingRow]:
        """Return one worker's `MixingRow` for every step of a period."""
        return [matrix.make_row(rank) for matrix in self._list_sparse(num_workers)]

    def is_doubly_stochastic(self, num_workers: int) -> bool:
        """Return whether the rows of W sum to 1 as its columns do, which averaging without push-sum needs."""
        return all(np.allclose(matrix.sum(axis=1), 1) for matrix in self._iterate_dense(num_workers))

    def is_symmetric(self, num_workers: int) -> bool:
        """Return whether the matrix is symmetric and the same at every step."""
        first, *others = self._list_sparse(num_workers)
        matrix = first.make_dense()
        return not others and np.allclose(matrix, matrix.T)

    def count_effective_neighbours(self, num_workers: int) -> float:
        """Return the number of workers whose plain average has as little gradient noise as a worker's model.

        This is n_W(gamma) of Vogels, Hendrikx and Jaggi (NeurIPS 2022), where gamma is the factor by which the variance
        of a step's noise decays in each later step. It is 1 without edges, and `num_workers` on the complete graph.
        """
        matrices = [matrix.make_dense() for matrix in self._list_sparse(num_workers)[:_REMEMBERED_STEPS]]
        stride = math.ceil(num_workers / _FOLLOWED_WORKERS)
        noise = np.eye(num_workers)[:, ::stride]  # each column has a unit of noise at one of the followed workers
        variances = []  # the variance that is left after each step of mixing; a plain average of n workers leaves 1 / n
        for step in range(_REMEMBERED_STEPS):
            noise = matrices[step % len(matrices)] @ noise  # (workers, followed workers)
            variances.append(np.square(noise).sum(axis=0).mean())
        return float(1 / np.average(variances, weights=_GAMMA ** np.arange(_REMEMBERED_STEPS)))

    def preflight(self, num_workers: int) -> Preflight:
        """Return a `Preflight` with the graph's spectral gap, warnings, edges and period."""
        period = len(self._list_sparse(num_workers))
        gap = spectral_gap(self._iterate_dense(num_workers))
        edges = frozenset((i, j) for i, j in np.argwhere(sum(self._iterate_dense(num_workers))).tolist() if i != j)
        metrics = {"mixing/spectral_gap": gap}
        notes = self.notices(num_workers)
        return Preflight(metrics=metrics, notes=notes, direct_pairs=edges, period=period, batched_pairs=edges)

    def require_symmetric(self, num_workers: int) -> None:
        """Raise a `UserError` that names suitable graphs, unless W is symmetric and the same at every step."""
        if not self.is_symmetric(num_workers):
            rule = f"must be symmetric and the same at every step, got {self}"
            fix = "algorithm/mixing=ring|torus|random_regular|complete|star algorithm.mixing.weighting=metropolis"
            fix += ", or an undirected graph with algorithm.mixing.graphs=1" if hasattr(self, "graphs") else ""
            raise UserError(f"algorithm/mixing {rule}: use {fix}", "algorithm/mixing")

    def require_doubly_stochastic(self, num_workers: int) -> None:
        """Raise a `UserError` that names suitable settings, unless the rows of W sum to 1 as its columns do."""
        rule = f"must be metropolis on this graph of {num_workers} workers, or use algorithm=stochastic_gradient_push"
        require(self.is_doubly_stochastic(num_workers), "algorithm.mixing.weighting", rule, self.weighting)

    @cached_property
    def _weighed(self) -> dict[int, list[_SparseMatrix]]:
        """The cache of `_weigh_graphs`, keyed by the number of workers. All workers of a run share it."""
        return {}

    def _weigh_graphs(self, num_workers: int) -> list[_SparseMatrix]:
        """Return the matrices of the graphs that `receivers` gives for a period."""
        if num_workers not in self._weighed:
            MIXED_WORKERS.check(num_workers, "hardware.num_workers")
            steps = range(self.period(num_workers))
            with self._seed_generators():
                self._weighed[num_workers] = [_SparseMatrix(_make_matrix(self, num_workers, step)) for step in steps]
        return self._weighed[num_workers]

    def _list_sparse(self, num_workers: int) -> list[_SparseMatrix]:
        """Return W of every step as a sparse matrix. If a subclass overrides `matrices`, its weights are used."""
        if type(self).matrices is Mixing.matrices:  # the method is not overridden
            return self._weigh_graphs(num_workers)
        with self._seed_generators():
            return [_SparseMatrix(matrix) for matrix in self.matrices(num_workers)]

    def _seed_generators(self) -> AbstractContextManager[None]:
        """Return a context in which a user's code draws the same graphs in every run and on every rank."""
        seed = getattr(self, "seed", 0)
        return forked_generators(seed % 2**32 if isinstance(seed, int) else 0)

    def _iterate_dense(self, num_workers: int) -> Iterator[np.ndarray]:
        for matrix in self._list_sparse(num_workers):
            yield matrix.make_dense()


def spectral_gap(matrices: Iterable[np.ndarray]) -> float:
    """Return 1 - |lambda_2|, per step, of the product of a period's matrices; 1 for a single worker.

    In a long product lambda_2 would drown in the rounding errors of lambda_1 = 1. So the product has its mean removed,
    which leaves lambda_2 as its largest eigenvalue, and is rescaled after each step.
    """
    remaining = iter(matrices)
    first = next(remaining)
    second = next(remaining, None)
    if second is None:  # a fixed graph needs no product
        moduli = np.sort(np.abs(np.linalg.eigvals(first)))
        return float(1 - moduli[-2]) if len(moduli) > 1 and moduli[-2] > ZERO else 1.0
    product = np.eye(len(first))
    log_scales = []
    for matrix in chain([first, second], remaining):
        product = matrix @ product
        product -= product.mean(axis=0)
        scale = float(np.linalg.norm(product))
        if scale <= ZERO:
            return 1.0
        product /= scale
        log_scales.append(math.log(scale))
    modulus = float(np.abs(np.linalg.eigvals(product)).max())
    if modulus <= ZERO:
        return 1.0
    log_lambda_2 = math.log(modulus) + sum(log_scales)  # undoes the rescaling
    return max(0.0, 1 - math.exp(log_lambda_2 / len(log_scales)))  # the root for a single step


class GossipStep:
    """One step of gossip averaging. The constructor starts its sends and receives.

    Args:
        vector: this worker's vector, shape (n,), the same n on all workers; it must not change until `finish`.
        row: this worker's row of the mixing matrix.
    """

    def __init__(self, vector: torch.Tensor, row: MixingRow) -> None:
        self._vector = vector
        self._row = row
        self._buffers = {rank: torch.empty_like(vector) for rank in row.receives}
        self._works = begin_messages(dict.fromkeys(row.sends, vector), self._buffers)

    def finish(self) -> torch.Tensor:
        """Wait for the messages, write sum_j W[i, j] vector_j into the vector, and return the vector."""
        for work in self._works:
            work.wait()
        is_long_sum = len(self._buffers) > FEW  # in 16 bits, such a sum would lose its small terms
        total = upcast_for_sum(self._vector) if is_long_sum else self._vector
        total *= self._row.own
        for rank, buffer in self._buffers.items():
            total.add_(buffer, alpha=self._row.receives[rank])
        round_into_(self._vector, total)
        return self._vector


def begin_messages(sent: dict[int, torch.Tensor], received: dict[int, torch.Tensor]) -> list[dist.Work]:
    """Start a batch of sends and receives. Both mappings are keyed by the peer's rank."""
    # receives come first, because gloo sends only after the receiver has posted its receive
    operations = [dist.P2POp(dist.irecv, tensor, rank) for rank, tensor in received.items()]
    operations += [dist.P2POp(dist.isend, tensor, rank) for rank, tensor in sent.items()]
    return dist.batch_isend_irecv(operations) if operations else []


def _make_matrix(mixing: Mixing, num_workers: int, step: int) -> np.ndarray:
    """Return W for one step of the period, with the weights of the module docstring."""
    edges = np.zeros((num_workers, num_workers))
    for sender, receivers in enumerate(mixing.receivers(num_workers, step)):
        edges[list(receivers), sender] = 1
    degrees = edges.sum(axis=0)
    if mixing.weighting == "uniform":
        return (edges + np.eye(num_workers)) / (1 + degrees)
    weights = edges / (1 + np.maximum(degrees[:, None], degrees))
    return weights + np.diag(1 - weights.sum(axis=1))
