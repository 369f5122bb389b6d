"""Local SGD (Stich, ICLR 2019, Algorithm 1)."""

from dataclasses import dataclass
from typing import ClassVar

import torch.distributed as dist

from algorithms.base import Algorithm
from algorithms.flat import flatten_


@dataclass(frozen=True)
class LocalSGD(Algorithm):
    """Average the models every `period` steps."""

    synchronous: ClassVar[bool] = True  # all take equally many steps
    decentralised: ClassVar[bool] = True  # each has a model of its own: what is evaluated is their average
    period: int

    def train(self, worker, problem):
        weights, gradient = flatten_(model := problem.build_model(worker.device, worker.seed))
        for step, batch in enumerate(worker.batches(problem, self.batch_size), start=1):
            problem.loss(model, batch).backward()
            weights.sub_(gradient, alpha=self.learning_rate)
            gradient.zero_()
            if step % self.period == 0:
                dist.all_reduce(weights)
                weights /= worker.num_workers
            worker.observe(weights, samples=len(batch))
