"""Models and a dataset as users write them, for `problem=custom`."""

import torch
from torch import nn
from torch.utils.data import TensorDataset

from harness.problems.experts.modules import RoutedExperts

WIDTH = 6
CLASSES = 3


def make_dataset() -> TensorDataset:
    """Return 53 samples of the form (features, label, user). The seven users have unequal numbers of them."""
    features = torch.randn(53, WIDTH, generator=torch.Generator().manual_seed(0))
    users = torch.arange(53) % 10 % 7
    return TensorDataset(features, features[:, :CLASSES].argmax(1), users)


def build_nested() -> nn.Module:
    """Return a model of one outer layer, so that a pipeline has to cut inside of it."""
    blocks = [nn.Sequential(nn.Linear(WIDTH, WIDTH), nn.Tanh()) for _ in range(3)]
    return nn.Sequential(nn.Sequential(*blocks, nn.Linear(WIDTH, CLASSES)))


class Mixture(nn.Module):
    """A layer whose router sends each sample to two of four experts."""

    def __init__(self) -> None:
        super().__init__()
        self.router = nn.Linear(WIDTH, 4)
        self.experts = RoutedExperts(4, WIDTH, WIDTH)

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        weights, chosen = self.router(inputs).softmax(1).topk(2)
        return inputs + self.experts(inputs, chosen, weights)


def build_with_experts() -> nn.Module:
    """Return a mixture of experts with a head."""
    return nn.Sequential(Mixture(), nn.Linear(WIDTH, CLASSES))
