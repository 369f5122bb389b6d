"""CHOCO-SGD: gossip of compressed differences (Koloskova, Stich and Jaggi, ICML 2019, Algorithm 2, as Algorithm 6).

    w_i  <-  w_i - eta * gradient at w_i
    q_i  <-  Q(w_i - u_i);   send q_i to the neighbours, receive theirs
    u_i  <-  u_i + q_i                                 the neighbours' estimate of w_i
    s_i  <-  s_i + sum_j W[i, j] q_j                   = sum_j W[i, j] u_j, kept without keeping the u_j
    w_i  <-  w_i + gamma * (s_i - u_i)

The compression error of one difference is part of the next one, so that nothing is lost: u_i follows w_i. W must be
symmetric, doubly stochastic, and the same at every step; then only gradient steps change the average of the w_i, for
any Q. We deviate in that u_i and s_i begin as the initial model, which all workers have, not as zero.

With `algorithm/inner` a group of workers takes the place of worker i, and each of them compresses its shard.
"""

from dataclasses import dataclass
from typing import ClassVar, override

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
    Worker,
)


@dataclass(frozen=True)
class ChocoSGD(OuterAlgorithm):
    """Gossip whose messages are compressed.

    Args:
        consensus_step: the step size gamma of the averaging; stronger compression needs a smaller one.
        compression: Q, which must be a contraction; its error feedback is not used.
        mixing: the graph of replicas.
        optimizer: updates the model of each replica.
        schedule: the learning rate schedule.
    """

    synchronous: ClassVar[bool] = True
    decentralised: ClassVar[bool] = True
    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True

    consensus_step: Fraction
    compression: Compression
    mixing: Mixing
    optimizer: Optimizer
    schedule: Schedule

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        replica = self.replica(worker, problem)
        weights = replica.weights.read()
        compressor = self.compression.require_contraction("choco_sgd")
        averaging = Neighbours(self.mixing, replica).average_by_differences(
            weights, compressor, consensus_step=self.consensus_step, generator=worker.generator
        )
        worker.state.track(averaging=averaging)
        for batch in replica.batches():
            replica.backward(batch)
            replica.step()
            replica.weights.read_into(weights)
            averaging.begin()  # q_i <- Q(w_i - u_i);  u_i <- u_i + q_i;  send q_i
            averaging.finish()  # receive the q_j;  update s_i;  w_i <- w_i + gamma * (s_i - u_i)
            replica.weights.write(weights)
            replica.observe(batch)

    @override
    def outer_preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        count = self.num_replicas(num_workers)
        self.compression.require_contraction("choco_sgd")
        self.mixing.require_doubly_stochastic(count)
        self.mixing.require_symmetric(count)
        return self.mixing.preflight(count)
