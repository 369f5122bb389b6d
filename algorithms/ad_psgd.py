"""AD-PSGD: gossip in pairs, without waiting for workers that compute (Lian et al., ICML 2018, Algorithm 1).

    active worker i:   g <- gradient at w_i, while w_i is averaged with that of a passive neighbour j drawn at random
                       w_i <- w_i - eta g
    passive worker j:  g <- gradient at w_j;  w_j <- w_j - eta g
    activity of j:     a worker that sends its w_i gets w_j, and w_j becomes the average of both

As in the paper, each edge joins an active and a passive worker (its section 3.3), so that workers cannot deadlock.
Edges between two active or two passive workers are left out of the graph. Odd ranks are active and even ones passive;
if that would disconnect the graph, the parity of the distance from rank 0 decides. Gradients are taken at the model as
it was after the worker's last step. Passive workers that have finished training continue to answer until all active
ones have finished too.

If a simulated worker dies, its neighbours drop their edges to it and train on, alone if no edge is left. The run's
model is then the average of the living workers. A worker that is absent keeps its weights, and both its neighbours and
that average skip it until it returns.

With `algorithm/inner` a group of workers takes the place of worker i. Its leader holds all of w_i and exchanges it, so
that all shards see averages and steps in the same order.

The leader then needs memory for several copies of the whole model. Each worker takes its snapshot when it sees that one
is due, so before the end of the run the evaluated shards of a replica may be one step apart.
"""

from contextlib import suppress
from dataclasses import dataclass
from itertools import compress
from typing import ClassVar, override

import numpy as np
import torch
import torch.distributed as dist

from algorithms.base import Preflight
from algorithms.parts.mixing.matrices import Mixing
from algorithms.parts.mixing.pairs import assign_sides, preflight_of_pairs
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.schedules import Constant, Schedule
from algorithms.parts.replica.outer import OuterAlgorithm
from algorithms.parts.servers.correspondence import read_values
from harness.core.contract.deaths import PeersDied
from harness.core.declarations.headers import announce, expect_from
from harness.core.worker import Worker
from harness.environment.torch_private import unset_fake_temporarily
from harness.problems.base import Problem
from harness.rules import optional

# message tags
REQUEST = 1
ANSWER = 2


@dataclass(frozen=True)
class ADPSGD(OuterAlgorithm):
    """Each worker averages its model with one neighbour at a time, without waiting for others that compute.

    Args:
        mixing: the graph of replicas. A neighbour is drawn with a probability proportional to its edge's weight.
        optimizer: updates the model of each replica.
        schedule: the learning rate schedule, which advances with the samples of all workers together.
    """

    synchronous: ClassVar[bool] = False
    decentralised: ClassVar[bool] = True
    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True
    updates_a_copy: ClassVar[bool] = True
    saves_replica_as: ClassVar[str] = "known"  # checkpoints hold `current` as "known", and `pair.weights` as "weights"

    mixing: Mixing
    optimizer: Optimizer
    schedule: Schedule = optional(Constant(warmup_epochs=0.0, warmup_start=0.1))

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        replica = self.replica(worker, problem, steps=False)  # `optimizer` below takes the steps, not the replica
        current = replica.gather(replica.weights.read())  # w_i after the last step, at which the gradient is taken
        pair = Averager(worker, current.clone(), self.mixing, self.leaders(worker.num_workers))
        optimizer = replica.optimizer_of(pair.weights, is_whole=True)
        worker.state.track(weights=pair.weights)
        for batch in replica.batches():
            pair.ask(current)  # an active worker sends w_i to a neighbour, and computes meanwhile
            replica.backward(batch)
            optimizer.prepare_update()
            pair.wait()
            with worker.asynchronous.turn():  # a passive worker answers no neighbour during its own update
                pair.move(current)  # w_i <- (w_i + w_j) / 2
                optimizer.update_vector()  # w_i <- w_i - eta g, in `pair.weights` and in the shards of a split model
                current.copy_(pair.weights)  # in a replica of one worker, the model's parameters are views of `current`
            optimizer.finish_update()
            replica.observe(batch)
            # A passive worker waits for no message, so its host would run ahead of its GPU and claim all batches.
            worker.timing.synchronize()
        replica.observe_weights()  # a worker that got no batch has not reported its model yet
        pair.leave()

    @override
    def outer_preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        self.mixing.require_symmetric(self.num_replicas(num_workers))
        return preflight_of_pairs(self.mixing, self.num_replicas(num_workers))


class Averager:
    """Holds one worker's weights, and averages them with its neighbours: active workers ask, passive ones answer.

    Call `ask`, `wait` and `move` in each step, and `leave` at the end. A passive worker answers in the background.

    Args:
        weights: this worker's weights, shape (parameters,).
        mixing: a symmetric graph.
        ranks: the worker at each node of the graph; None for all workers. Other workers exchange nothing.

    Attributes:
        weights: may be read and changed only in a `worker.asynchronous.turn`.
    """

    def __init__(self, worker: Worker, weights: torch.Tensor, mixing: Mixing, ranks: range | None = None) -> None:
        self.weights = weights
        self._worker = worker
        self._asked: list[int] = []  # the passive neighbours of an active worker
        self._asking: list[int] = []  # the active neighbours of a passive worker
        ranks = ranks or range(worker.num_workers)
        if worker.rank in ranks:
            self._find_neighbours(mixing, ranks)
        self._answer = torch.empty_like(weights)
        self._works: list[dist.Work | None] = []  # this step's request and its answer; empty if there is no exchange
        if self._asking:
            worker.asynchronous.background(self._answer_requests)

    def _find_neighbours(self, mixing: Mixing, ranks: range) -> None:
        (matrix,) = mixing.matrices(len(ranks))
        side = assign_sides(matrix)
        own_node = ranks.index(self._worker.rank)
        partners = [int(node) for node in np.flatnonzero(matrix[own_node]) if side[node] != side[own_node]]
        if side[own_node] == 0:  # this worker is passive
            self._asking = [ranks[node] for node in partners]
        else:
            self._asked = [ranks[node] for node in partners]
        with unset_fake_temporarily():
            self._chances = torch.from_numpy(matrix[own_node, partners])

    def ask(self, known: torch.Tensor) -> None:
        """Send the weights `known` to a random neighbour and start receiving its weights, if this worker is active."""
        self._works = []
        are_present = list(map(self._worker.presence.is_present, self._asked))
        if any(are_present):
            with unset_fake_temporarily():  # fake tensors cannot draw a neighbour
                chances = self._chances if all(are_present) else self._chances * torch.tensor(are_present)
                drawn = int(torch.multinomial(chances, 1, generator=self._worker.generator))
            peer = self._asked[drawn]
            request = torch.cat([known, known.new_ones(1)])  # the last value is a flag: 1 asks, and 0 says goodbye
            announce(request, 1)  # a fake tensor has no values, so the flag is also attached to it as an attribute
            self._works = [dist.irecv(self._answer, peer, tag=ANSWER), dist.isend(request, peer, tag=REQUEST)]

    def wait(self) -> None:
        """Wait for the neighbour's answer. If the neighbour has died, it is not asked again."""
        try:
            for work in self._works:
                assert work is not None  # None only for a rank outside the group
                work.wait()
        except PeersDied as error:
            self._works = []
            living = [peer not in error.dead for peer in self._asked]
            self._asked = list(compress(self._asked, living))
            with unset_fake_temporarily():
                self._chances = self._chances[living]

    def move(self, known: torch.Tensor) -> None:
        """Finish the average: add half the difference between the neighbour's weights and `known`, which `ask` sent."""
        if self._works:
            self.weights.add_(self._answer - known, alpha=0.5)

    def leave(self) -> None:
        """Notify the neighbours that this worker will send no more requests."""
        goodbye = announce(torch.cat([self.weights, self.weights.new_zeros(1)]), 0)
        for peer in self._asked:
            with suppress(PeersDied):
                dist.send(goodbye, peer, tag=REQUEST)

    def _answer_requests(self) -> None:
        """Answer requests until all active neighbours have finished or died."""
        request = self.weights.new_empty(len(self.weights) + 1)  # the sender's weights, then 1, or 0 for a goodbye
        present = set(self._asking)
        while present:
            try:
                source = self._worker.asynchronous.receive(expect_from(request, present), tag=REQUEST)
                if self._is_goodbye(request):
                    present.remove(source)
                else:
                    self._average_with(source, request[:-1])
            except PeersDied as error:
                present -= error.dead

    def _is_goodbye(self, request: torch.Tensor) -> bool:
        if self._worker.sees_values:
            return bool(request[-1] == 0)
        return read_values(self._worker, request[-1:], request) == [0]  # a fake tensor's flag, from `announce`

    def _average_with(self, source: int, received: torch.Tensor) -> None:
        with self._worker.asynchronous.turn():
            answer = self.weights.clone()
            self.weights.add_(received - answer, alpha=0.5)
        dist.send(answer, source, tag=ANSWER)
