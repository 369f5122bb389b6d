"""AD-PSGD: gossip in pairs, without waiting for workers that compute (Lian et al., ICML 2018, Algorithm 1).

    active worker i:   g <- gradient at w_i, while w_i is averaged with that of a passive neighbour j drawn at random
                       w_i <- w_i - eta g
    passive worker j:  g <- gradient at w_j;  w_j <- w_j - eta g
    activity of j:     a worker that sends its w_i gets w_j, and w_j becomes the average of both

As in the paper, each edge joins an active and a passive worker (its section 3.3), so that workers cannot deadlock.
Edges between two active or two passive workers are left out of the graph. Odd ranks are active and even ones passive;
if that would cut the graph, odd and even distances from rank 0 are. Gradients are taken at the model as it was after
the worker's last step. Passive workers that have done their part continue to answer until all active ones have done
theirs.
"""

from dataclasses import dataclass
from functools import partial
from typing import ClassVar

import numpy as np
import torch
import torch.distributed as dist
from typing_extensions import override

from algorithms.base import Preflight
from algorithms.parts.mixing.matrices import Mixing, require_symmetric, spectral_gap
from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer
from algorithms.parts.servers.correspondence import read
from algorithms.parts.step.flat_model import FlatModel
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.core.contract.headers import announce
from harness.core.contract.repeats import equal_step
from harness.core.worker import Worker
from harness.environment.torch_private import unset_fake_temporarily
from harness.problems.base import Problem
from harness.problems.batch import Samples

REQUEST, ANSWER = 1, 2  # tags


@dataclass(frozen=True)
class ADPSGD(GradientAlgorithm):
    """Each worker averages its model with one neighbour at a time, without waiting for others that compute.

    Args:
        mixing: the graph of workers. A neighbour's chance to be drawn is its weight.
        optimizer: updates the model of each worker.
    """

    synchronous: ClassVar[bool] = False
    decentralised: ClassVar[bool] = True
    tracks_state: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True

    mixing: Mixing
    optimizer: Optimizer

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        problem.traits.refuse_constraints("algorithm=ad_psgd")
        require_symmetric(self.mixing, num_workers)
        (matrix,) = self.mixing.matrices(num_workers)
        side, joined = sides(matrix), np.argwhere(np.triu(matrix, 1))
        left_out = sum(side[one] == side[other] for one, other in joined)
        edges = "edges of algorithm/mixing join workers of one side (active or passive)"
        note = f"{left_out} of {len(joined)} {edges} and are left out"
        gap = spectral_gap([expected_exchange(matrix)])
        notes = [*self.mixing.notices(num_workers), *[note] * bool(left_out)]
        return Preflight(metrics={"mixing/spectral_gap": gap}, notes=notes, period=1)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        model = FlatModel(self, problem, problem.build_model(worker.device, worker.seed))
        known, gradient = model.weights, model.gradient
        pair = Averager(worker, known.clone(), self.mixing)
        flat_optimizer = FlatOptimizer(self.optimizer, pair.weights, gradient, self.learning_rate)
        worker.state.track(weights=pair.weights, known=known, optimizer=flat_optimizer)
        unused: list[str] = []

        def compute_gradient(batch: Samples) -> None:
            model.backward(batch)
            model.clip()
            unused[:] = model.unused.names()

        for batch in worker.batches(problem, self.batch_size):
            pair.ask(known)
            equal_step((model, len(batch)), partial(compute_gradient, batch))
            pair.wait()
            with worker.asynchronous.turn():
                pair.move(known)
                flat_optimizer.step(unused=unused)
                known.copy_(pair.weights)
            model.zero_grad()
            worker.observe(known, samples=len(batch))
        worker.observe(known, samples=0, updates=0)  # a worker that got no batch has observed nothing yet
        pair.leave()


class Averager:
    """One worker's model, and its averaging with neighbours on the other side.

    Args:
        weights: this worker's weights, shape (parameters,).
        mixing: a symmetric graph.

    Attributes:
        weights: may be read and changed only in a `worker.asynchronous.turn`.
    """

    def __init__(self, worker: Worker, weights: torch.Tensor, mixing: Mixing) -> None:
        self.weights, self._worker = weights, worker
        (matrix,) = mixing.matrices(worker.num_workers)
        side = sides(matrix)
        others = [int(rank) for rank in np.flatnonzero(matrix[worker.rank]) if side[rank] != side[worker.rank]]
        passive = side[worker.rank] == 0
        self._asked, self._asking = ([], others) if passive else (others, [])
        with unset_fake_temporarily():
            self._chances = torch.from_numpy(matrix[worker.rank, others])
        self._answer = torch.empty_like(weights)
        self._works: list[dist.Work | None] = []
        if self._asking:
            worker.asynchronous.background(self._serve)

    def ask(self, known: torch.Tensor) -> None:
        """Send the weights to a random neighbour and start receiving its weights, if this worker is active."""
        if self._asked:
            with unset_fake_temporarily():  # the draw needs values
                drawn = int(torch.multinomial(self._chances, 1, generator=self._worker.generator))
            peer = self._asked[drawn]
            request = announce(torch.cat([known, known.new_ones(1)]), 1)
            self._works = [dist.irecv(self._answer, peer, tag=ANSWER), dist.isend(request, peer, tag=REQUEST)]

    def wait(self) -> None:
        """Wait for the neighbour's answer."""
        for work in self._works:
            assert work is not None  # None only for a rank outside the group
            work.wait()

    def move(self, known: torch.Tensor) -> None:
        """Finish the average: add half the difference between the neighbour's weights and those sent to it."""
        if self._asked:
            self.weights.add_(self._answer - known, alpha=0.5)

    def leave(self) -> None:
        """Notify the neighbours that this worker will send no more requests."""
        goodbye = announce(torch.cat([self.weights, self.weights.new_zeros(1)]), 0)
        for peer in self._asked:
            dist.send(goodbye, peer, tag=REQUEST)

    def _serve(self) -> None:
        """Answer requests until all active neighbours have finished."""
        request = self.weights.new_empty(len(self.weights) + 1)
        present = set(self._asking)
        while present:
            source = self._worker.asynchronous.receive(request, tag=REQUEST)
            if (request[-1] == 0) if self._worker.sees_values else read(self._worker, request[-1:], request) == [0]:
                present.remove(source)
                continue
            with self._worker.asynchronous.turn():
                answer = self.weights.clone()
                self.weights.add_(request[:-1] - answer, alpha=0.5)
            dist.send(answer, source, tag=ANSWER)


def sides(matrix: np.ndarray) -> list[int]:
    """Return 0 for passive and 1 for active workers, so that active-passive edges connect all workers.

    Args:
        matrix: the symmetric matrix of a connected graph.

    >>> sides(np.ones((4, 4)))
    [0, 1, 0, 1]
    """
    parity = [rank % 2 for rank in range(len(matrix))]
    crossing = np.not_equal.outer(parity, parity) * matrix
    if min(_distances(crossing)) < 0:
        return [distance % 2 for distance in _distances(matrix)]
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
    side = np.array(sides(matrix))
    drawn = matrix * np.outer(side, 1 - side)  # row i: the chances that active worker i draws each passive one
    drawn /= np.maximum(drawn.sum(axis=1, keepdims=True), np.finfo(float).tiny) * max(1, side.sum())
    pairs = drawn + drawn.T
    return np.eye(len(matrix)) - (np.diag(pairs.sum(axis=1)) - pairs) / 2


def _distances(matrix: np.ndarray) -> list[int]:
    """Return the number of edges from rank 0 to each worker; -1 if there is no path."""
    found, reached = [-1] * len(matrix), [0]
    distance = 0
    while reached:
        for rank in reached:
            found[rank] = distance
        distance += 1
        reached = [rank for rank, known in enumerate(found) if known < 0 and matrix[rank, reached].any()]
    return found
