"""CHOCO-SGD: gossip of compressed differences (Koloskova, Stich and Jaggi, ICML 2019, Algorithm 2, as Algorithm 6).

    w_i  <-  w_i - eta * gradient at w_i
    q_i  <-  Q(w_i - u_i);   send q_i to the neighbours, receive theirs
    u_i  <-  u_i + q_i                                 the neighbours' estimate of w_i
    s_i  <-  s_i + sum_j W[i, j] q_j                   = sum_j W[i, j] u_j, kept without keeping the u_j
    w_i  <-  w_i + gamma * (s_i - u_i)

The compression error of one difference is part of the next one, so that nothing is lost: u_i follows w_i. W must be
symmetric, doubly stochastic, and the same at every step; then only gradient steps change the average of the w_i, for
any Q. We deviate in that u_i and s_i begin as the initial model, which all workers have, not as zero.
"""

from dataclasses import dataclass
from typing import ClassVar

from typing_extensions import override

from algorithms.base import Preflight
from algorithms.parts.compression.compressor import Compression
from algorithms.parts.compression.differences import of_differences
from algorithms.parts.compression.gossip import CompressedAveraging
from algorithms.parts.mixing.matrices import Mixing, preflight_of, require_doubly_stochastic, require_symmetric
from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.step.flat_model import FlatModel
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.rules import Fraction


@dataclass(frozen=True)
class ChocoSGD(GradientAlgorithm):
    """Gossip whose messages are compressed.

    Args:
        consensus_step: the step size gamma of the averaging; stronger compression needs a smaller one.
        compression: Q, which must be a contraction; its error feedback is not used.
        mixing: the graph of workers.
        optimizer: updates the model of each worker.
        schedule: the learning rate schedule.
    """

    synchronous: ClassVar[bool] = True
    decentralised: ClassVar[bool] = True
    tracks_state: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True

    consensus_step: Fraction
    compression: Compression
    mixing: Mixing
    optimizer: Optimizer
    schedule: Schedule

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        of_differences(self.compression, "choco_sgd")
        require_doubly_stochastic(self.mixing, num_workers)
        require_symmetric(self.mixing, num_workers)
        return preflight_of(self.mixing, num_workers)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        model = FlatModel(self, problem, problem.build_model(worker.device, worker.seed))
        weights = model.weights
        gradient = model.gradient
        flat_optimizer = FlatOptimizer(self.optimizer, weights, gradient, self.learning_rate)
        (row,) = self.mixing.rows(worker.num_workers, worker.rank)
        compressor = of_differences(self.compression, "choco_sgd")
        averaging = CompressedAveraging(weights, row, compressor, self.consensus_step, worker.generator)
        worker.state.track(weights=weights, optimizer=flat_optimizer, averaging=averaging)
        for batch in worker.batches(problem, self.batch_size):
            model.backward(batch)
            model.step(flat_optimizer, self.learning_rate * self.schedule.at(worker))
            exchange = averaging.begin()  # q_i <- Q(w_i - u_i);  u_i <- u_i + q_i;  send q_i
            exchange.finish()  # receive the q_j;  update s_i;  w_i <- w_i + gamma * (s_i - u_i)
            worker.observe(weights, samples=len(batch))
