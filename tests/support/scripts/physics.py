"""A network that solves u' = cos(x) with u(0) = 0, and so differentiates its own output."""

import torch
from torch import nn
from torch.utils.data import TensorDataset


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(1, 5), nn.Tanh(), nn.Linear(5, 1))

    def forward(self, points):
        points.requires_grad = True
        (slope,) = torch.autograd.grad(self.layers(points).sum(), points, create_graph=True)
        return ((slope - points.cos()) ** 2).mean() + (self.layers(torch.zeros(1, 1)) ** 2).sum()


def dataset():
    return TensorDataset(torch.rand(128, 1))
