"""Hogwild! (Niu, Recht, Re, Wright, NIPS 2011, Algorithm 1): lock-free SGD on one shared model.

    every worker, loop:  draw a sample;  read the shared weights w_v that it uses;  g <- its gradient at those weights
                         for each of these v:  w_v <- w_v - eta g_v

By default no lock is taken; where samples are sparse, workers seldom touch the same coordinate. The settings `locking`,
`sharing` and `precision` add locks, replicas and rounded models, so that the costs that Hogwild! avoids can be
measured. Deviations: samples come from a shuffled queue instead of with replacement, and the learning rate is constant
unless `schedule` changes it. With another `optimizer`, such as Adagrad, the workers share its state too.

On GPUs the model is in the host's shared memory. A worker copies it to its GPU, computes a gradient there, and copies
the gradient back for the CPU to subtract.
"""

from dataclasses import dataclass
from typing import ClassVar, override

from twinclock import (
    GradientAlgorithm,
    Optimizer,
    PlainSGD,
    Preflight,
    Problem,
    SharedModelAlgorithm,
    SharedReplica,
    Worker,
    optional,
)


@dataclass(frozen=True)
class Hogwild(SharedModelAlgorithm, GradientAlgorithm):
    """Every worker updates the shared model, by default without locks."""

    takes = "rows"  # the kernel's data may be copied near the worker
    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True
    supports_sparse_gradients: ClassVar[bool] = True  # `gradient` has only the used rows of a sparse embedding

    optimizer: Optimizer = optional(PlainSGD(weight_decay=0.0))

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        if self.releases_gil(problem):  # the same loop in native code, which touches only the nonzeros of each sample
            return self.train_by_kernel(worker, problem)
        replica = SharedReplica(self, worker, problem)
        replica.share_optimizer()
        gradient, _ = replica.gradient()  # every backward pass fills this vector
        for batch in replica.batches():
            learning_rate = self.step(worker)
            with replica.locked():  # takes no lock, unless algorithm.locking asks for one
                replica.pull()
                replica.backward(batch)
                self.clip_(gradient)
                if self.optimizer.is_plain:
                    replica.add_(gradient, alpha=-learning_rate)
                else:
                    replica.update_(learning_rate)
            gradient.zero_()
            replica.observe(batch)

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        self.check_optimizer(self.optimizer)
        return super().preflight(problem, num_workers, epochs)

    @override
    def releases_gil(self, problem: Problem) -> bool:
        return self.optimizer.is_plain and not self.needs_autograd and super().releases_gil(problem)

    @override
    def warm_up(self, problem: Problem) -> None:
        self.warm_up_kernel(problem)
