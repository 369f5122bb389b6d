"""The settings and the training loop of synchronous data parallel algorithms, however they average gradients."""

import inspect
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from typing import ClassVar

import torch
from torch import nn
from typing_extensions import override

from algorithms.base import Algorithm, Axis, Preflight
from algorithms.flat import flatten_, layout_behind
from algorithms.parts.compression.compressor import Compression
from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.step.footprint import Footprint
from algorithms.parts.step.gradient import Block, GradientAlgorithm, clip_flat_
from algorithms.parts.step.unused import NeverUsed, still_marked
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.problems.batch import Samples
from harness.rules import Count

Average = Callable[[Samples], Collection[str] | None]


@dataclass(frozen=True)
class Replicated(Algorithm, ABC):
    """An algorithm whose workers all have the same model after every step.

    Args:
        linear_scaling: whether to multiply the learning rate by the number of workers.
    """

    synchronous: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True

    linear_scaling: bool

    def scaled_learning_rate(self, worker: Worker) -> float:
        """Return the learning rate that the schedule multiplies."""
        return self.learning_rate * (worker.num_workers if self.linear_scaling else 1)


@dataclass(frozen=True)
class ShardedOptimizerState(GradientAlgorithm, Replicated):
    """ZeRO-1: gradients are averaged at every step, and each worker updates one shard of the parameters.

    Args:
        optimizer: updates that shard with the average gradient, and keeps only its state.
        schedule: the learning rate schedule.
    """

    optimizer: Optimizer
    schedule: Schedule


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
        model = problem.build_model(worker.device, worker.seed)
        weights, gradient = flatten_(model)
        learning_rate = self.scaled_learning_rate(worker)
        flat_optimizer = FlatOptimizer(self.optimizer, weights, gradient, learning_rate)
        footprint = Footprint(worker)
        arguments = model, gradient, worker, problem, partial(footprint.forward, [weights])
        takes_block = len(inspect.signature(self.averaged).parameters) != 4  # a user's subclass may leave it out
        average = self.averaged(*arguments) if takes_block else self.averaged(*arguments[:4])
        unused_by_all: Callable[[Collection[str]], list[str]] = partial(
            still_marked, gradient=gradient, layout=layout_behind(gradient)
        )
        if not self.compression.is_exact:
            never_used = NeverUsed(problem.traits.unused, worker.device)
            unused_by_all = never_used.after_step
            worker.state.track(never_used=never_used)
        worker.state.track(weights=weights, optimizer=flat_optimizer)
        for batch in worker.batches(problem, self.batch_size):
            unused = unused_by_all(average(batch) or ())
            clip_flat_(gradient, self.max_grad_norm)
            flat_optimizer.step(learning_rate * self.schedule.at(worker), unused)
            footprint.record(model.parameters(), flat_optimizer.state)
            gradient.zero_()
            worker.observe(weights, samples=len(batch))

    @abstractmethod
    def averaged(
        self,
        model: nn.Module,
        gradient: torch.Tensor,
        worker: Worker,
        problem: Problem,
        first_forward: Block = nullcontext,
    ) -> Average:
        """Return a function of a batch that leaves the mean of the workers' gradients in `gradient`.

        `gradient` is zero when that function is called. The function may return the result of `UnusedParameters.mark`.

        Args:
            gradient: the model's flat gradient.
            first_forward: returns a context manager for the first forward pass of a batch, which measures activations.
        """
