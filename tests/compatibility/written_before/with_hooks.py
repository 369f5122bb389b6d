"""Algorithms that answer by the hooks that there were, and call them by `super()`."""

from dataclasses import dataclass
from typing import ClassVar

import torch.distributed as dist
from harness.alike import Axis

from algorithms.all_reduce import AllReduce
from algorithms.base import Algorithm
from algorithms.flat import flatten_
from harness.errors import Unfit, require


@dataclass(frozen=True)
class InGroups(Algorithm):
    """Average the gradients of all workers; those of a group have the same samples."""

    synchronous: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True

    group_size: int
    unused: int

    def __post_init__(self):
        super().__post_init__()
        require(self.group_size >= 1, "algorithm.group_size", "must be >= 1", self.group_size)

    def share(self, rank, num_workers):
        own, workers = super().share(rank, num_workers)
        return own // self.group_size, workers // self.group_size

    def alike(self, num_workers):
        return [*super().alike(num_workers), Axis(num_workers, True)]

    def check(self, problem):
        super().check(problem)
        if problem.num_samples < 10:
            raise Unfit("it wants ten samples")

    def check_workers(self, problem, num_workers):
        super().check_workers(problem, num_workers)
        rule = f"must divide hardware.num_workers={num_workers}"
        require(num_workers % self.group_size == 0 or num_workers == 1, "algorithm.group_size", rule, self.group_size)

    def constants(self, num_workers):
        return super().constants(num_workers) | {"own/groups": num_workers // self.group_size}

    def notices(self, problem, num_workers, epochs):
        return [*super().notices(problem, num_workers, epochs), f"{num_workers} workers for {epochs:g} epochs"]

    def without_effect(self):
        return super().without_effect() | {"unused": "algorithm=in_groups"}

    def train(self, worker, problem):
        weights, gradient = flatten_(model := problem.build_model(worker.device, worker.seed))
        for batch in worker.batches(problem, self.batch_size):
            problem.loss(model, batch).backward()
            dist.all_reduce(gradient)
            weights.sub_(gradient, alpha=self.learning_rate / worker.num_workers)
            gradient.zero_()
            worker.observe(weights, samples=len(batch))


@dataclass(frozen=True)
class NotedAllReduce(AllReduce):
    """An algorithm of the project, with a notice more."""

    def check(self, problem):
        super().check(problem)
        require(self.batch_size < 1000, "algorithm.batch_size", "must be < 1000 here", self.batch_size)

    def notices(self, problem, num_workers, epochs):
        return [*super().notices(problem, num_workers, epochs), f"averages {num_workers} gradients"]

    def steadies(self):
        return ["patience", *super().steadies()]


@dataclass(frozen=True)
class Silent(Algorithm):
    """No training."""

    synchronous: ClassVar[bool] = True
    trains: ClassVar[bool] = False

    def train(self, worker, problem):
        worker.measure("own/rank", worker.rank)
