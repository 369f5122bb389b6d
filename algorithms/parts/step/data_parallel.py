"""The settings of synchronous data parallel algorithms, and a loop for subclasses that only define the average."""

import inspect
from abc import ABC
from contextlib import nullcontext
from dataclasses import dataclass
from typing import ClassVar

import torch
import torch.distributed as dist
from torch import nn
from typing_extensions import override

from algorithms.base import Algorithm, Axis, Preflight
from algorithms.parts.compression.compressor import Compression
from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer
from algorithms.parts.optimizers.coupling import notes_of_coupling
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.step.averages import passes_then_average
from algorithms.parts.step.flat_model import Average, FlatModel
from algorithms.parts.step.gradient import Block, GradientAlgorithm
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.rules import Count


@dataclass(frozen=True)
class Replicated(Algorithm, ABC):
    """An algorithm whose workers all have the same model after every step.

    Args:
        linear_scaling: whether to multiply the learning rate by the number of workers.
    """

    synchronous: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True
    observes_optimizer: ClassVar[bool] = True

    linear_scaling: bool

    def scaled_learning_rate(self, worker: Worker) -> float:
        """Return the base learning rate, multiplied by the number of workers if `linear_scaling` is set."""
        return self.learning_rate * (worker.num_workers if self.linear_scaling else 1)


@dataclass(frozen=True)
class ShardedOptimizerState(GradientAlgorithm, Replicated):
    """ZeRO-1: gradients are averaged at every step, and each worker updates one shard of the parameters.

    Args:
        optimizer: updates the worker's shard with the average gradient, and keeps state only for that shard.
        schedule: the learning rate schedule.
    """

    optimizer: Optimizer
    schedule: Schedule

    @property
    @override
    def observes_optimizer(self) -> bool:  # type: ignore[override]
        # a per-tensor optimizer has only each rank's shard of the evaluated model
        return not self.optimizer.is_per_tensor

    def notes_of_optimizer(self, num_workers: int) -> list[str]:
        """Return a warning if the optimizer's state cannot be sharded."""
        return notes_of_coupling(self.optimizer, num_workers, "every worker keeps all its state, as with all_reduce")

    def train_unsharded(self, worker: Worker, problem: Problem) -> None:
        """Train with an optimizer that needs all parameters: every worker takes the whole step."""
        model = FlatModel(self, problem, problem.build_model(worker.device, worker.seed), worker=worker)
        worker.watch.expect_equal_replicas(model.module)
        learning_rate = self.scaled_learning_rate(worker)
        flat_optimizer = FlatOptimizer(self.optimizer, model.weights, model.gradient, learning_rate)
        model.track(worker, flat_optimizer)
        for batch in worker.batches(problem, self.batch_size):
            model.backward(batch)
            dist.all_reduce(model.gradient)
            model.gradient /= worker.num_workers
            model.step(flat_optimizer, learning_rate * self.schedule.at(worker))
            worker.observe(model.weights, samples=len(batch))


@dataclass(frozen=True)
class DataParallel(GradientAlgorithm, Replicated, ABC):
    """Average the gradients of all workers at every step.

    Args:
        compression: how gradients are compressed.
        optimizer: updates the model with the average gradient, equally on every worker.
        schedule: the learning rate schedule.
    """

    accumulate: Count
    compression: Compression
    optimizer: Optimizer
    schedule: Schedule

    @property
    @override
    def is_sgd(self) -> bool:  # type: ignore[override]
        return self.compression.is_exact

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        return Preflight([Axis(num_workers, alike=True)])

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        model, flat_optimizer = self.model_and_optimizer(worker, problem)
        average = self.average_of(model, worker, problem)
        model.track(worker, flat_optimizer)
        for batch in worker.batches(problem, self.batch_size):
            model.backward_by(average, batch)
            model.step(flat_optimizer, self.scaled_learning_rate(worker) * self.schedule.at(worker))
            worker.observe(model.weights, samples=len(batch))

    def model_and_optimizer(self, worker: Worker, problem: Problem) -> tuple[FlatModel, FlatOptimizer]:
        """Return a worker's copy of the model, which is equal on all workers, and its optimizer."""
        module = problem.build_model(worker.device, worker.seed)
        is_compressed = not self.compression.is_exact
        model = FlatModel(self, problem, module, worker=worker, is_compressed=is_compressed)
        worker.watch.expect_equal_replicas(module)
        return model, FlatOptimizer(self.optimizer, model.weights, model.gradient, self.scaled_learning_rate(worker))

    def average_of(self, model: FlatModel, worker: Worker, problem: Problem) -> Average:
        """Call `averaged` for a model, allowing for a user's override that lacks the argument `first_forward`."""
        arguments = model.module, model.gradient, worker, problem
        takes_block = len(inspect.signature(self.averaged).parameters) != len(arguments)
        return self.averaged(*arguments, model.first_forward) if takes_block else self.averaged(*arguments)

    def averaged(
        self,
        model: nn.Module,
        gradient: torch.Tensor,
        worker: Worker,
        problem: Problem,
        first_forward: Block = nullcontext,
    ) -> Average:
        """Return a function of a batch that leaves the mean of the workers' gradients in `gradient`.

        Override this method to average in another way. `gradient` is zero when the returned function is called. The
        function may return the names of the parameters that it has marked as unused, as the functions in `averages.py`
        do.

        Args:
            gradient: the model's flat gradient.
            first_forward: returns a context manager for the first forward pass of a batch, which measures activations.
        """
        averaging = self.compression.averaging(model, worker)
        worker.state.track(averaging=averaging)
        return passes_then_average(model, gradient, averaging, self, problem, first_forward)
