"""The hook `DataParallel.averaged`, and the training loop of subclasses that define it."""

import inspect
from contextlib import nullcontext
from functools import cache, wraps
from typing import Any

import torch
from torch import nn

from algorithms.parts.combining.rules import find_combining
from algorithms.parts.optimizers.built_in import FlatOptimizer
from algorithms.parts.step.averages import passes_then_average
from algorithms.parts.step.flat_model import Average, FlatModel
from algorithms.parts.step.gradient import Block
from harness.core.worker import Worker
from harness.deprecated.subclasses import AVERAGED, defines_member, find_bases, needs_adapter
from harness.errors import require
from harness.problems.base import Problem
from harness.problems.batch import Samples


def adapt_train(cls: type) -> None:
    """Make the built-in `train` that a class inherits run the old loop for it, also when `super()` leads there."""
    for base in find_bases(cls, AVERAGED.bases):
        if "train" in vars(base):
            _divert_train(base)


@cache
def _divert_train(base: Any) -> None:
    usual_train = base.train

    @wraps(usual_train)
    def choose_loop(self: Any, worker: Worker, problem: Problem) -> None:
        loop = train if needs_adapter(type(self), AVERAGED) else usual_train
        loop(self, worker, problem)

    base.train = choose_loop


def train(self: Any, worker: Worker, problem: Problem) -> None:
    """Train with the mean gradients that the algorithm's `averaged` computes."""
    combining = find_combining(self)
    rule = f"must be mean with {type(self).__name__}, whose old hooks average by themselves: override train instead"
    require(combining.is_mean, "algorithm/combining", rule, type(combining).__name__)
    model, optimizer = _find_hook(self, model_and_optimizer)(worker, problem)
    average = _find_hook(self, average_of)(model, worker, problem)
    model.track(worker, optimizer)
    for batch in worker.batches(problem, self.batch_size):
        backward_by(model, average, batch)
        model.step(optimizer, self.scaled_learning_rate(worker) * self.schedule.at(worker))
        worker.observe(model.weights, samples=len(batch))


def _find_hook(algorithm: Any, default: Any) -> Any:
    """Return the algorithm's own method with the name of `default`, or else `default` as its method."""
    name = default.__name__
    return getattr(algorithm, name) if defines_member(type(algorithm), name) else default.__get__(algorithm)


def model_and_optimizer(self: Any, worker: Worker, problem: Problem) -> tuple[FlatModel, FlatOptimizer]:
    """Return a worker's copy of the model, which is equal on all workers, and its optimizer."""
    module = problem.build_model(worker.device, worker.seed)
    model = FlatModel(self, problem, module, worker=worker, is_compressed=not self.compression.is_exact)
    worker.watch.expect_equal_replicas(module)
    return model, FlatOptimizer(self.optimizer, model.weights, model.gradient, self.scaled_learning_rate(worker))


def average_of(self: Any, model: FlatModel, worker: Worker, problem: Problem) -> Average:
    """Call `averaged` for a model, allowing for a user's override that lacks the argument `first_forward`."""
    arguments = (model.module, model.gradient, worker, problem)
    takes_block = len(inspect.signature(self.averaged).parameters) != len(arguments)
    return self.averaged(*arguments, model.first_forward) if takes_block else self.averaged(*arguments)


def averaged(
    self: Any,
    model: nn.Module,
    gradient: torch.Tensor,
    worker: Worker,
    problem: Problem,
    first_forward: Block = nullcontext,
) -> Average:
    """Return a function of a batch that leaves the mean of the workers' gradients in `gradient`.

    The function may return the names of the parameters that it has marked as unused.
    """
    averaging = self.compression.averaging(model, worker)
    worker.state.track(averaging=averaging)
    return passes_then_average(model, gradient, averaging, self, problem, first_forward)


def averaged_by_ddp(
    self: Any,
    model: nn.Module,
    gradient: torch.Tensor,
    worker: Worker,
    problem: Problem,
    first_forward: Block = nullcontext,
) -> Average:
    """Return a function of a batch whose backward pass averages `gradient` through DistributedDataParallel."""
    return self.wrap_model(model, gradient, worker, problem, first_forward)


def backward_by(self: FlatModel, average: Average, batch: Samples) -> None:
    """Get the workers' mean gradient from a function that `averaged` has returned."""
    self.marked = average(batch) or ()
