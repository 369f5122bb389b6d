"""Training steps for benchmarks. The overheads of passes, batches, FSDP, DDP and pipelines are fitted to their times.

They are built from the same parts as the algorithms' steps, whose Python code adds a tenth to a small model's step.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import cache, partial
from typing import Any

import torch
from torch import nn

from algorithms.ddp import DDPReplica
from algorithms.parts.optimizers.built_in import FlatOptimizer, Momentum, Optimizer, PlainSGD
from algorithms.parts.parallelize.parallelize import parallelize
from algorithms.parts.pipeline.schedules import PipelineSchedule
from algorithms.parts.step.flat_model import FlatModel
from harness.calibration import twins
from harness.calibration.loops import BATCH, Bench, Step, Turn
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.problems.batch import Samples

RATE = 1e-3  # the learning rate

Kind = Callable[[Worker, Problem], Step]  # builds a model, and returns its step function


def loop(kind: Kind, problem: Problem, bench: Bench) -> Turn:
    """Prepare a benchmark loop of one kind of step."""
    return partial(bench.take, kind(bench.worker, problem))


def forward(worker: Worker, problem: Problem) -> Step:
    """Build a model, and return a step that only computes the loss."""
    return partial(problem.loss, problem.build_model(worker.device, worker.seed))


def whole(
    worker: Worker,
    problem: Problem,
    wrap: Callable[[nn.Module], nn.Module] = lambda model: model,
    optimizer: Optimizer = PlainSGD(0.0),  # noqa: B008 - it is immutable
) -> Step:
    """Build a model, and return a training step without sharding or stages."""
    algorithm = _build_algorithm("all_reduce")
    model = FlatModel(algorithm, problem, wrap(problem.build_model(worker.device, worker.seed)), guard=False)
    descent = FlatOptimizer(optimizer, model.weights, model.gradient, RATE)

    def take(batch: Samples) -> None:
        model.backward(batch)
        model.step(descent, RATE * algorithm.schedule.at(worker))

    return take


class _Viewed(nn.Module):
    """A model whose outputs go through many views."""

    def __init__(self, model: nn.Module) -> None:
        super().__init__()
        self.model = model

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        """Return the outputs of the model."""
        outputs = self.model(inputs)
        for _ in range(5):
            outputs = outputs.view(len(inputs), 2, -1).transpose(1, 2).permute(0, 2, 1).flatten(1)
        return outputs


viewed = partial(whole, wrap=_Viewed)  # the kind of step that shows the cost of views
optimized = partial(whole, optimizer=Momentum(0.0, 0.5, nesterov=False))  # the kind that shows the cost of an optimizer


def replicated(worker: Worker, problem: Problem) -> Step:
    """Build a model that DDP replicates among the workers, and return its step."""
    replica = DDPReplica(_build_algorithm("ddp"), worker, problem)

    def take(batch: Samples) -> None:
        replica.backward(batch)
        replica.step()

    return take


def sharded(worker: Worker, problem: Problem) -> Step:
    """Build a model that FSDP shards among the workers, and return its step."""
    return _build_split_step(_build_algorithm("fsdp"), worker, problem)


def piped(order: PipelineSchedule, micro_batches: int, worker: Worker, problem: Problem) -> Step:
    """Build a pipelined model with one stage on each worker, and return its step."""
    default = _build_algorithm("pipeline")
    algorithm = replace(default, pipeline_schedule=order, micro_batches=micro_batches, balance="layers")
    return _build_split_step(algorithm, worker, problem)


def _build_split_step(algorithm: Any, worker: Worker, problem: Problem) -> Step:
    replica = parallelize(algorithm, problem, worker, algorithm.describe_split(worker.num_workers))

    def take(batch: Samples) -> None:
        replica.backward(batch)
        replica.step()

    return take


@cache
def _build_algorithm(name: str) -> Any:
    """Return the algorithm of a file in conf/algorithm, with its default settings."""
    return twins.option(f"algorithm/{name}", learning_rate=RATE, batch_size=BATCH)
