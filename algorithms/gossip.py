"""Gossip: every worker has a model of its own, and averages it with its neighbours' at every step.

Worker i gives the model of worker j the weight W[i, j]; `algorithm/mixing` chooses the graph and these weights. Models
themselves must not be compressed, as averages of compressed models do not converge.

With `algorithm/inner` a group of workers takes the place of worker i, and each of them averages its shard.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, ClassVar, override

import torch

from twinclock import (
    Compression,
    Fraction,
    Mixing,
    Neighbours,
    Optimizer,
    OuterAlgorithm,
    Preflight,
    Problem,
    Schedule,
    Suggestion,
    Worker,
    require,
)


@dataclass(frozen=True)
class Gossip(OuterAlgorithm):
    """Each worker averages its model with its neighbours' models, by D-PSGD (Lian et al., NIPS 2017, Algorithm 1).

        g <- gradient at w_i;  w_i <- sum_j W[i, j] w_j;  w_i <- w_i - eta g             overlap=true

    The messages are then in flight while the gradient is computed. Koloskova et al. (ICML 2020, Algorithm 1) take the
    step first:

        g <- gradient at w_i;  w_i <- w_i - eta g;        w_i <- sum_j W[i, j] w_j       overlap=false

    On the complete graph with uniform weights, that is all-reduce SGD. W must be doubly stochastic. For other directed
    graphs, see `stochastic_gradient_push`.

    Args:
        overlap: True to average while the gradient is computed and step afterwards; False to step and then average.
        mixing: the graph of replicas.
        optimizer: updates the model of each replica.
        schedule: the learning rate schedule.
    """

    synchronous: ClassVar[bool] = True
    decentralised: ClassVar[bool] = True
    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True

    overlap: bool
    mixing: Mixing
    optimizer: Optimizer
    schedule: Schedule

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        replica = self.replica(worker, problem)
        weights = replica.weights
        neighbours = Neighbours(self.mixing, replica)
        worker.state.track(rows=neighbours)
        for batch in replica.batches():
            if self.overlap:
                exchange = neighbours.begin_average(weights.read())  # send w_i, and receive the w_j
                replica.backward(batch)
                weights.write(exchange.finish())  # w_i <- sum_j W[i, j] w_j
                replica.step()
            else:
                replica.train(batch)
                exchange = neighbours.begin_average(weights.read())
                weights.write(exchange.finish())
            replica.observe(batch)

    @override
    def outer_preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        self.mixing.require_doubly_stochastic(self.num_replicas(num_workers))
        return self.mixing.preflight(self.num_replicas(num_workers))


@dataclass(frozen=True)
class StochasticGradientPush(OuterAlgorithm):
    """Each worker mixes a weighted model and its push-sum weight with its neighbours'.

    Only the columns of W need to sum to 1, as any directed graph allows (Assran et al., ICML 2019, Algorithm 1). A
    worker averages a sum x_i and its weight p_i together, and takes gradients at their ratio z_i:

        g <- gradient at z_i;  x_i <- x_i - eta g;  (x_i, p_i) <- sum_j W[i, j] (x_j, p_j);  z_i <- x_i / p_i

    With overlap=true the gradient's step comes after the averaging, as in `gossip`. Messages delayed by whole steps
    (the paper's tau-overlap) are not supported. With compression the sums are averaged by compressed differences, and
    the weights by the same W_gamma = (1 - gamma) I + gamma W (Taheri, Mokhtari, Hassani and Pedarsani, ICML 2020,
    Algorithm 2, where gamma = 1; `choco_sgd` has the rule).

    Args:
        overlap: True to average while the gradient is computed and step afterwards; False to step and then average.
        consensus_step: the step size gamma of compressed averaging; stronger compression needs a smaller one.
        compression: how messages are compressed, by a contraction; its error feedback is not used.
        mixing: the graph of replicas, which must be the same at every step if messages are compressed.
        optimizer: updates the model of each replica.
        schedule: the learning rate schedule.
    """

    synchronous: ClassVar[bool] = True
    decentralised: ClassVar[bool] = True
    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True
    updates_a_copy: ClassVar[bool] = True

    overlap: bool
    consensus_step: Fraction
    compression: Compression
    mixing: Mixing
    optimizer: Optimizer
    schedule: Schedule

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        replica = self.replica(worker, problem, steps=False)
        ratio = replica.weights.read()  # z_i
        pushed = torch.cat([ratio, ratio.new_ones(1)])  # (x_i, p_i) in one vector, of which the next two are views
        total = pushed[:-1]  # x_i
        weight = pushed[-1]  # p_i
        optimizer = replica.optimizer_of(total)
        begin_average = self._prepare_averages(pushed, Neighbours(self.mixing, replica), worker)
        worker.state.track(pushed=pushed)
        for batch in replica.batches():
            if self.overlap:
                exchange = begin_average()
                replica.backward(batch)
                exchange.finish()
                optimizer.step()
            else:
                replica.backward(batch)
                optimizer.step()
                begin_average().finish()
            torch.div(total, weight, out=ratio)
            replica.weights.write(ratio)
            replica.observe(batch)

    def _prepare_averages(self, pushed: torch.Tensor, neighbours: Neighbours, worker: Worker) -> Callable[[], Any]:
        """Return a function that begins the next average of `pushed`, (x_i, p_i). Call `finish()` on its result."""
        if self.compression.is_exact:
            worker.state.track(rows=neighbours)
            return partial(neighbours.begin_average, pushed)
        compressor = self.compression.require_contraction("stochastic_gradient_push")
        gamma = self.consensus_step
        averaging = neighbours.average_by_differences(
            pushed[:-1], compressor, consensus_step=gamma, generator=worker.generator, uncompressed=pushed[-1:]
        )
        worker.state.track(averaging=averaging)
        return averaging.begin

    @override
    def suggest_defaults(self, problem: Problem) -> list[Suggestion]:
        if self.compression.is_off:
            return []
        graph = "algorithms.parts.mixing.graphs.Exponential"
        return [Suggestion("algorithm.mixing._target_", graph, "compressed messages need a graph that does not change")]

    @override
    def outer_preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        count = self.num_replicas(num_workers)
        self.compression.require_contraction("stochastic_gradient_push")
        rule = "must be the same at every step where messages are compressed: set algorithm/mixing=exponential, or ring"
        require(self.compression.is_exact or self.mixing.period(count) == 1, "algorithm/mixing", rule, self.mixing)
        unused = {"consensus_step": "algorithm/compression=none"} if self.compression.is_exact else {}
        return replace(self.mixing.preflight(count), unused=unused)
