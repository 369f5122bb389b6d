"""Benchmark training steps, from whose times the overheads of passes, batches, FSDP, DDP and pipelines are fitted."""

from collections.abc import Callable
from functools import partial

import torch
from torch import nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from torch.nn.parallel import DistributedDataParallel

from algorithms.flat import flatten_
from algorithms.parts.optimizers.built_in import FlatOptimizer, Momentum, Optimizer, PlainSGD
from algorithms.parts.pipeline.held_stages import hold_stages
from algorithms.parts.pipeline.micro_batches import Passes
from algorithms.parts.pipeline.schedules import PipelineSchedule
from algorithms.parts.pipeline.stages import check_layered
from harness.calibration.loops import Bench, Step, Turn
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
    model = problem.build_model(worker.device, worker.seed)
    weights, gradient = flatten_(model, guard=False)
    wrapped, descent = wrap(model), FlatOptimizer(optimizer, weights, gradient, RATE)

    def take(batch: Samples) -> None:
        problem.loss(wrapped, batch).backward()
        descent.step()
        gradient.zero_()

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


viewed = partial(whole, wrap=_Viewed)
optimized = partial(whole, optimizer=Momentum(0.0, 0.5, nesterov=False))
replicated = partial(whole, wrap=partial(DistributedDataParallel, init_sync=False, forward_sync_buffers=False))


def sharded(worker: Worker, problem: Problem) -> Step:
    """Build a model that FSDP shards among the workers, and return a step that leaves its weights unchanged."""
    model = problem.build_model(worker.device, worker.seed)
    mesh = init_device_mesh("cpu", (worker.num_workers,))
    for layer in model.children():
        if isinstance(layer, nn.Linear):
            fully_shard(layer, mesh=mesh).set_force_sum_reduction_for_comms(True)  # gloo has no `ReduceOp.AVG`
    fully_shard(model, mesh=mesh)

    def take(batch: Samples) -> None:
        problem.loss(model, batch).backward()
        model.zero_grad()

    return take


def piped(order: PipelineSchedule, micro_batches: int, worker: Worker, problem: Problem) -> Step:
    """Build a pipelined model with one stage on each worker, and return its step."""
    layered = check_layered(problem)
    held = hold_stages(layered, worker, "layers", 1, worker.num_workers, [worker.rank])
    weights, gradient = flatten_(held.own, guard=False)
    descent = FlatOptimizer(PlainSGD(0.0), weights, gradient, RATE)
    passes = Passes(layered, held, order, micro_batches, worker)

    def take(batch: Samples) -> None:
        passes.run(batch)
        descent.step()
        gradient.zero_()

    return take
