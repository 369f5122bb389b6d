"""Gossip: every worker has a model of its own, and averages it with its neighbours' at every step.

`Gossip` is D-PSGD (Lian et al., NIPS 2017, Algorithm 1):

    g <- gradient at w_i;  w_i <- sum_j W[i, j] w_j;  w_i <- w_i - eta g             overlap=true

whose messages are in flight while the gradient is computed, or, as in Koloskova et al. (ICML 2020, Algorithm 1),

    g <- gradient at w_i;  w_i <- w_i - eta g;        w_i <- sum_j W[i, j] w_j       overlap=false

which on the complete graph with uniform weights is all-reduce SGD. W must be doubly stochastic. With
`algorithm/inner` a group of workers takes the place of worker i, and each of them averages its shard.

`StochasticGradientPush` needs only the columns of W to sum to 1, as any directed graph allows (Assran et al., ICML
2019, Algorithm 1): it averages a sum x_i and its weight p_i together, and takes gradients at their ratio z_i:

    g <- gradient at z_i;  x_i <- x_i - eta g;  (x_i, p_i) <- sum_j W[i, j] (x_j, p_j);  z_i <- x_i / p_i

with overlap=true moving the gradient's step behind the averaging, as above. Messages delayed by whole steps (their
tau-overlap) are not supported. With compression the sums are averaged by compressed differences, and the weights by the
same W_gamma = (1 - gamma) I + gamma W (Taheri, Mokhtari, Hassani and Pedarsani, ICML 2020, Algorithm 2, where gamma =
1; `compression/gossip.py`); models themselves must not be compressed, as averages of compressed models do not converge.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import ClassVar

import torch
from typing_extensions import override

from algorithms.base import Preflight
from algorithms.parts.compression.compressor import Compression
from algorithms.parts.compression.differences import of_differences
from algorithms.parts.compression.gossip import CompressedAveraging
from algorithms.parts.mixing.matrices import Exchange, Mixing, Row, preflight_of, require_doubly_stochastic
from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.replica.outer import OuterAlgorithm
from algorithms.parts.step.flat_model import FlatModel
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.core.worker import Worker
from harness.errors import require
from harness.problems.base import Problem
from harness.rules import Fraction
from harness.state.stateful import Stateful
from harness.state.watched_parameters import Kind


@dataclass(frozen=True)
class Gossip(OuterAlgorithm):
    """D-PSGD: each worker averages its model with its neighbours' models.

    Args:
        overlap: True to average while the gradient is computed and step afterwards; False to step and then average.
        mixing: the graph of replicas.
        optimizer: updates the model of each replica.
        schedule: the learning rate schedule.
    """

    synchronous: ClassVar[bool] = True
    decentralised: ClassVar[bool] = True
    tracks_state: ClassVar[bool] = True

    overlap: bool
    mixing: Mixing
    optimizer: Optimizer
    schedule: Schedule

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        replica = self.replica(worker, problem)
        weights = replica.weights
        rows = _Rows([row.between(replica.peer) for row in self.mixing.rows(replica.count, replica.index)])
        worker.state.track(rows=rows)
        for batch in replica.batches():
            if self.overlap:
                exchange = Exchange(weights.read(), rows.next())
                replica.backward(batch)
                weights.write(exchange.finish())
                replica.step()
            else:
                replica.train(batch)
                weights.write(Exchange(weights.read(), rows.next()).finish())
            replica.observe(batch)

    @override
    def outer_preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        require_doubly_stochastic(self.mixing, self.num_replicas(num_workers))
        return preflight_of(self.mixing, self.num_replicas(num_workers))


@dataclass(frozen=True)
class StochasticGradientPush(GradientAlgorithm):
    """Push-sum: each worker mixes a weighted model and its push-sum weight with its neighbours'.

    Args:
        overlap: True to average while the gradient is computed and step afterwards; False to step and then average.
        consensus_step: the step size gamma of compressed averaging; stronger compression needs a smaller one.
        compression: how messages are compressed, by a contraction; its error feedback is not used.
        mixing: the graph of workers, which must be the same at every step if messages are compressed.
        optimizer: updates the model of each worker.
        schedule: the learning rate schedule.
    """

    synchronous: ClassVar[bool] = True
    decentralised: ClassVar[bool] = True
    tracks_state: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True

    overlap: bool
    consensus_step: Fraction
    compression: Compression
    mixing: Mixing
    optimizer: Optimizer
    schedule: Schedule

    @property
    @override
    def loses_writes_to(self) -> tuple[Kind, ...]:
        return ("trainable",)

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        of_differences(self.compression, "stochastic_gradient_push")
        problem.traits.refuse_constraints("algorithm=stochastic_gradient_push")
        rule = "must be the same at every step where messages are compressed: set algorithm/mixing=exponential, or ring"
        constant = self.compression.is_exact or self.mixing.period(num_workers) == 1
        require(constant, "algorithm/mixing", rule, self.mixing)
        unused = {"consensus_step": "algorithm/compression=none"} if self.compression.is_exact else {}
        return replace(preflight_of(self.mixing, num_workers), unused=unused)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        model = FlatModel(self, problem, problem.build_model(worker.device, worker.seed))
        ratio = model.weights
        gradient = model.gradient
        pushed = torch.cat([ratio, ratio.new_ones(1)])
        total = pushed[:-1]
        weight = pushed[-1]
        flat_optimizer = FlatOptimizer(self.optimizer, total, gradient, self.learning_rate)
        begin_mixing = self._mixer(pushed, worker)
        worker.state.track(weights=ratio, pushed=pushed, optimizer=flat_optimizer)
        for batch in worker.batches(problem, self.batch_size):
            exchange = begin_mixing() if self.overlap else None
            model.backward(batch)
            if exchange is not None:
                exchange.finish()
            model.step(flat_optimizer, self.learning_rate * self.schedule.at(worker))
            if exchange is None:
                begin_mixing().finish()
            torch.div(total, weight, out=ratio)
            worker.observe(ratio, samples=len(batch))

    def _mixer(self, pushed: torch.Tensor, worker: Worker) -> Callable[[], Exchange | CompressedAveraging]:
        """Return a function that begins the sends and receives of the next step."""
        rows = _Rows(self.mixing.rows(worker.num_workers, worker.rank))
        if self.compression.is_exact:
            worker.state.track(rows=rows)
            return lambda: Exchange(pushed, rows.next())
        compressor = of_differences(self.compression, "stochastic_gradient_push")
        gossip = rows.next(), compressor, self.consensus_step, worker.generator
        averaging = CompressedAveraging(pushed[:-1], *gossip, whole=pushed[-1:])
        worker.state.track(averaging=averaging)
        return averaging.begin


class _Rows(Stateful):
    """Provides a worker's row of the mixing matrix for each step."""

    stateful = ("_step",)

    def __init__(self, rows: list[Row]) -> None:
        self._rows = rows
        self._step = -1

    def next(self) -> Row:
        self._step += 1
        return self._rows[self._step % len(self._rows)]
