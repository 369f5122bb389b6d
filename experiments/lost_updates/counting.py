"""Runs an algorithm with 1 added wherever it would add a gradient."""

from dataclasses import dataclass, fields, replace
from functools import cached_property
from typing import override

import torch
from torch import nn

from algorithms.parts.shared_memory.shared_model import SharedModelAlgorithm
from harness.errors import UserError, require
from harness.kernels.counting import CountingKernel
from harness.problems.base import Problem
from harness.problems.batch import Samples
from harness.runner.defaults.baseline import CONSTANT
from harness.runner.program.making import make_program
from harness.runner.setup import Setup

EXACT = {"float32": 2**24, "float64": 2**53}  # the largest number up to which floats count exactly


@dataclass(frozen=True)
class Counting(Problem):
    """A problem with the samples and the model of `counted`, but all parameters 0, and a kernel that counts."""

    counted: Problem

    @classmethod
    def of(cls, problem: Problem) -> Counting:
        """Return the counting problem with the settings of `problem`."""
        return cls(**{field.name: getattr(problem, field.name) for field in fields(Problem)}, counted=problem)

    @property
    @override
    def num_samples(self) -> int:
        return self.counted.num_samples

    def build_model(self, device: torch.device, seed: int) -> nn.Module:
        """Return the other problem's model with all parameters 0."""
        model = self.counted.build_model(device, seed)
        with torch.no_grad():
            for parameter in model.parameters():
                parameter.zero_()
        return model

    def loss(self, model: nn.Module, samples: Samples) -> torch.Tensor:
        """Return the other problem's loss, along which no worker steps."""
        return self.counted.loss(model, samples)

    @override
    def evaluate(self, model: nn.Module) -> dict[str, float]:
        return {}

    @cached_property
    def kernel(self) -> CountingKernel:
        """The kernel that counts the additions to the coordinates that the other problem's kernel changes."""
        kernel = self.counted.kernel
        assert kernel is not None
        return CountingKernel(kernel.indptr, kernel.indices, kernel.num_coordinates, kernel.block)


def count(setup: Setup) -> dict[str, object]:
    """Run the setup with counters.

    Returns:
        the additions made and lost, their ratio, and the simulator's own count of losses if there is one.

    Raises:
        UserError: if counters would not be exact for this setup.
    """
    additions = int(expected(setup).sum())  # this also refuses a setup that cannot be counted
    # The kernel adds the learning rate, so make it 1. `expected` has checked that the algorithm has these fields.
    counting = replace(setup.algorithm, learning_rate=1.0, schedule=CONSTANT)  # type: ignore[call-arg]
    setup = replace(setup, algorithm=counting, problem=Counting.of(setup.problem))
    execution = setup.hardware.execute(make_program(setup), lambda samples: None)
    if execution.failure is not None:
        raise execution.failure
    lost = additions - int(execution.observations[-1].parameters.double().sum())  # what the final counters lack
    simulated = {key: value for key, value in execution.metrics.items() if key == "async/lost_frac"}
    return {"additions": additions, "lost": lost, "lost_frac": lost / additions, **simulated}


def expected(setup: Setup) -> torch.Tensor:
    """Return the number of additions to each parameter, int64, shape (parameters,).

    Raises:
        UserError: if it cannot be derived from the settings, or if the dtype cannot count so far.
    """
    algorithm = setup.algorithm
    kernel = setup.problem.kernel
    epochs = setup.epochs
    if not isinstance(algorithm, SharedModelAlgorithm) or kernel is None or algorithm.batch_size > 1:
        raise UserError("counting needs workers that run a native kernel on a shared model, such as algorithm=hogwild")
    rule = "must be hogwild to count: others run kernels of their own"
    uses_problems_kernel = algorithm.takes == "rows"  # only that kernel is replaced by the one that counts
    require(uses_problems_kernel, "algorithm", rule, setup.choices["algorithm"])
    require(algorithm.layout == "as_given", "algorithm.layout", "must be as_given to count", algorithm.layout)
    order = setup.data.order
    require(order != "permuted", "data.order", "must be index or storage to count", order)
    require(algorithm.precision == "full", "algorithm.precision", "must be full to count", algorithm.precision)
    averages = algorithm.sharing != "shared" and algorithm.merge == "average"
    rule = "must not be average: it keeps only a fraction of what is counted"
    require(not averages, "algorithm.merge", rule, "average")
    require(epochs == int(epochs), "budget.epochs", "must be whole to count", epochs)
    require(setup.choices["data"] == "partitioned", "data", "must be partitioned to count", setup.choices["data"])
    # Each epoch now visits every row once, and adds 1 to each coordinate that `kernel.indices` lists for the row.
    visits = int(epochs) * torch.bincount(kernel.indices, minlength=kernel.num_coordinates)
    dtype = setup.problem.dtype
    rule = f"must be smaller, or problem.dtype=float64: {dtype} counts to {EXACT[dtype]}"
    require(int(visits.max()) <= EXACT[dtype], "budget.epochs", rule, epochs)
    return visits.repeat_interleave(kernel.block)  # a coordinate consists of `block` parameters
