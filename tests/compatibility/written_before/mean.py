"""The toy problem of harness/problems/base.py, with its imports."""

from dataclasses import dataclass

import torch
from torch import nn

from harness.errors import require
from harness.problems.base import Problem


@dataclass(frozen=True)
class Mean(Problem):
    """Find the mean of some numbers: f(w) = 1/2n sum (w - x_i)^2."""

    numbers: list[float]

    def __post_init__(self):
        super().__post_init__()
        require(len(self.numbers) > 1, "problem.numbers", "must be several", self.numbers)

    @property
    def num_samples(self):
        return len(self.numbers)

    def build_model(self, device, seed):
        return nn.Linear(1, 1, bias=False, device=device)

    def loss(self, model, samples):
        x = torch.tensor(self.numbers, device=samples.device)[samples.long()]
        return 0.5 * ((model.weight[0, 0] - x) ** 2).mean()

    def evaluate(self, model):
        return {"train/loss": float(self.loss(model, torch.arange(self.num_samples)))}
