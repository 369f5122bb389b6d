"""An algorithm that measures, with and without diagnostics, as a user would write it."""

import importlib
import time
from dataclasses import dataclass

import torch
import torch.distributed as dist

from twinclock import Algorithm, flatten_

YAML = (
    "_target_: measuring.Measuring\nlearning_rate: 0.1\nbatch_size: 16\ndiagnoses: false\nlogs: false\nsleep_s: 0.0\n"
)


@dataclass(frozen=True)
class Measuring(Algorithm):
    """All-reduce SGD with noise. In step t, from 1, rank r measures t + 100 r."""

    synchronous = tracks_state = True

    diagnoses: bool
    logs: bool
    sleep_s: float  # rank 1 sleeps for this long in its step, and for five times as long in its diagnostics

    def train(self, worker, problem):
        model = problem.build_model(worker.device, worker.seed)
        weights, gradient = flatten_(model)
        done = {"steps": 0}
        worker.state.track(weights=weights, done=done)
        for batch in worker.batches(problem, self.batch_size):
            done["steps"] += 1
            gradient.zero_()
            problem.loss(model, batch).backward()
            gradient += 1e-3 * (torch.randn(1) + torch.randn(1, generator=worker.generator)).to(worker.device)
            time.sleep(self.sleep_s * worker.rank)
            worker.measure("toy/step", done["steps"] + 100 * worker.rank)
            if self.logs:
                row = {"train/loss": -1, "nested": {"norm": gradient.norm()}, "text": "a"}
                importlib.import_module("wandb").log(row, step=done["steps"])
            if self.diagnoses:
                with worker.off_the_clock():
                    self.diagnose(worker, problem, model, batch, gradient)
            dist.all_reduce(gradient)
            weights.sub_(gradient, alpha=self.learning_rate / worker.num_workers)
            worker.observe(weights, samples=len(batch))

    def diagnose(self, worker, problem, model, batch, gradient):
        torch.randn(1).add_(torch.randn(1, generator=worker.generator))
        torch.autograd.grad(problem.loss(model, batch), list(model.parameters()))
        mean = gradient / worker.num_workers
        dist.all_reduce(mean, async_op=True).wait()
        gathered = [torch.empty_like(gradient) for _ in range(worker.num_workers)]
        dist.all_gather(gathered, gradient)
        worker.measure("stat/dissimilarity", (gradient - mean).square().sum())
        worker.measure("toy/variance", torch.stack(gathered).var(dim=0, correction=0).sum())
        time.sleep(5 * self.sleep_s * worker.rank)
