"""A user's problem that diverges, and a user's algorithm with torch's optimizer and scheduler."""

from dataclasses import dataclass

import torch
from torch.optim.lr_scheduler import StepLR

from algorithms.base import Algorithm
from harness.problems.built_in.least_squares import LeastSquares


@dataclass(frozen=True)
class Steep(LeastSquares):
    """Its loss is nan far from the start, where only a large learning rate leads."""

    def loss(self, model, samples):
        far = max(each.abs().max() for each in model.parameters()) > 1.0
        return super().loss(model, samples) * (torch.nan if far else 1.0)


@dataclass(frozen=True)
class WithScheduler(Algorithm):
    """A user's loop, whose optimizer and scheduler keep the learning rate."""

    synchronous = tracks_state = True

    def train(self, worker, problem):
        model = problem.build_model(worker.device, worker.seed)
        scheduler = StepLR(optimizer := torch.optim.SGD(model.parameters(), self.learning_rate), 2, 0.5)
        worker.state.track(model=model, optimizer=optimizer, scheduler=scheduler)
        for batch in worker.batches(problem, self.batch_size):
            worker.conclude("train/rate", optimizer.param_groups[0]["lr"])
            problem.loss(model, batch).backward()
            optimizer.step()
            optimizer.zero_grad()
            scheduler.step()
            worker.observe(model, len(batch))
