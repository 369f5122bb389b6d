"""Sequential stochastic gradient descent (Robbins and Monro, Ann. Math. Statist. 1951), the usual baseline.

    w <- w - eta * gradient of the mean loss over the batch

`algorithm/optimizer` chooses another step along that gradient, such as Adam's.

With one sample per update, the problem's native kernel is used if it has one, as that is the fastest sequential code.
With all samples in every update this is gradient descent (Cauchy 1847).
"""

from dataclasses import dataclass
from typing import ClassVar, override

import torch

from algorithms.base import Takes
from algorithms.flat import flat_parameters
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.replica.flat import FlatReplica
from algorithms.parts.shared_memory.kernel_loop import run_kernel
from algorithms.parts.shared_memory.replicas import UnsharedModel
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.rules import Count, Natural


@dataclass(frozen=True)
class SGD(GradientAlgorithm):
    """Minibatch SGD on one worker.

    Args:
        batch_size: the number of samples per update; 0 for the whole training set.
        optimizer: updates the model.
        schedule: the learning rate schedule.
    """

    synchronous: ClassVar[bool] = True
    max_workers: ClassVar[int | None] = 1
    takes: ClassVar[Takes] = "rows"
    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True
    supports_sparse_gradients: ClassVar[bool] = True
    observes_optimizer: ClassVar[bool] = True
    why_no_fake_tensors: ClassVar[str] = "its step is that of all_reduce on one worker"

    batch_size: Natural
    accumulate: Count
    optimizer: Optimizer
    schedule: Schedule

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        if self.releases_gil(problem):
            return self._train_by_kernel(worker, problem)
        replica = FlatReplica(self, worker, problem)
        replica.track_model()
        for batch in replica.batches():
            replica.backward(batch)
            replica.step()
            replica.observe(batch)

    def _train_by_kernel(self, worker: Worker, problem: Problem) -> None:
        """Run the SGD loop in a native kernel, for batches of one sample."""
        assert problem.kernel is not None
        replica = UnsharedModel(worker, flat_parameters(problem.build_model(worker.device, worker.seed)))
        worker.state.track(weights=replica.model)
        run_kernel(problem.kernel, worker, replica, lambda: self.learning_rate * self.schedule.at(worker))

    @override
    def warm_up(self, problem: Problem) -> None:
        if self.releases_gil(problem):
            assert problem.kernel is not None
            problem.kernel.warm_up(flat_parameters(problem.build_model(torch.device("cpu"), seed=0)))

    @override
    def releases_gil(self, problem: Problem) -> bool:
        suits_kernel = self.batch_size == 1 and self.optimizer.is_plain and not self.needs_autograd
        return suits_kernel and problem.kernel is not None
