"""Sequential stochastic gradient descent (Robbins and Monro, Ann. Math. Statist. 1951), the usual baseline.

    w <- w - eta * gradient of the mean loss over the batch, or another step along it (parts/optimizers/built_in.py)

With one sample per update, a problem that has a native kernel runs it: the best sequential code there is. With all
samples in every update it is gradient descent (Cauchy 1847).
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import ClassVar

import torch
from torch import nn
from typing_extensions import override

from algorithms.base import Takes
from algorithms.flat import flat_parameters
from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer, PlainSGD
from algorithms.parts.optimizers.schedules import Constant, Schedule
from algorithms.parts.shared_memory.replicas import Alone, Replica
from algorithms.parts.step.flat_model import FlatModel
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.core.worker import Worker
from harness.kernels.base import Kernel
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

    batch_size: Natural
    accumulate: Count
    optimizer: Optimizer
    schedule: Schedule

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        module = problem.build_model(worker.device, worker.seed)

        def step() -> float:
            return self.learning_rate * self.schedule.at(worker)

        if self.releases_gil(problem):
            assert problem.kernel is not None
            replica = Alone(worker, flat_parameters(module))
            worker.state.track(weights=replica.model)
            run_kernel(problem.kernel, worker, replica, step)
            return
        model = FlatModel(self, problem, module)
        flat_optimizer = FlatOptimizer(self.optimizer, model.weights, model.gradient, self.learning_rate)
        worker.state.track(weights=model.weights, optimizer=flat_optimizer)
        for batch in worker.batches(problem, self.batch_size or problem.num_samples):
            model.backward(batch)
            model.step(flat_optimizer, step())
            worker.observe(model.weights, samples=len(batch))

    @override
    def warm_up(self, problem: Problem) -> None:
        if self.releases_gil(problem):
            assert problem.kernel is not None
            problem.kernel.warm_up(flat_parameters(problem.build_model(torch.device("cpu"), seed=0)))

    @override
    def releases_gil(self, problem: Problem) -> bool:
        return (
            self.batch_size == 1 and self.optimizer.is_plain and not self.needs_autograd and problem.kernel is not None
        )


def descend(
    worker: Worker,
    problem: Problem,
    model: nn.Module,
    replica: Replica,
    batch_size: int,
    step: Callable[[], float],
    settings: GradientAlgorithm | None = None,
) -> None:
    """Take plain SGD steps with autograd until the budget is spent.

    Args:
        model: computes the loss; its parameters become views into the replica's, or into their copy on a GPU.
        step: returns the learning rate, and is called at every step.
        settings: the algorithm whose gradient accumulation, clipping and autocast apply; None for none of them.
    """
    weights = replica.vector(worker)
    settings = settings or SGD(1.0, batch_size, 1, PlainSGD(0.0), Constant(0.0, 1.0))
    flat = FlatModel(settings, problem, model, weights.local)
    for batch in worker.batches(problem, batch_size):
        with replica.locked(worker):
            weights.pull()
            flat.backward(batch)
            flat.clip()
            weights.add_(flat.gradient, -step())
        flat.gradient.zero_()
        replica.processed(len(batch))
    replica.finish()


def chunk_of(worker: Worker, replica: Replica) -> int:
    """Return the number of samples that a kernel gets at a time: what the replica allows, for at most a second."""
    chunk = min(worker.kernels.chunk_size, replica.max_chunk or worker.kernels.chunk_size)
    delay_s = replica.access.delay_s
    return max(1, min(chunk, int(1 / delay_s))) if delay_s else chunk


def run_kernel(kernel: Kernel, worker: Worker, replica: Replica, step: Callable[[], float]) -> None:
    """Take a step per sample by a native kernel until the budget is spent.

    Args:
        step: returns the learning rate, and is called for every chunk of samples.
    """
    chunk = chunk_of(worker, replica)
    for visited, samples in worker.kernels.batches(kernel, chunk):
        worker.kernels.run(visited, replica.model, samples, step(), replica.access)
        replica.processed(len(samples), updates=len(samples))
    replica.finish()
