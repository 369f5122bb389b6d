"""A Siamese network, which calls one tower twice. Its labels are NumPy arrays."""

import random

import numpy as np
import torch
from torch import nn
from torch.nn import functional as F


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.tower = nn.Sequential(nn.Conv2d(1, 2, 3), nn.PReLU(), nn.Flatten(), nn.Linear(8, 3))

    def forward(self, left, right):
        return self.tower(left), self.tower(right)


def criterion(embeddings, differ):
    distance = F.pairwise_distance(*embeddings, keepdim=True)
    return torch.where(differ > 0, (1 - distance).clamp(min=0), distance).pow(2).mean()


def dataset():
    pictures = torch.randn(20, 1, 4, 4)
    pairs = [random.sample(range(20), 2) for _ in range(128)]
    return [(pictures[left], pictures[right], np.array([(left - right) % 2], np.float32)) for left, right in pairs]
