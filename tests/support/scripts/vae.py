"""A VAE that keeps its divergence in an attribute, and anneals it. Its noise is data, so that a loop can repeat it."""

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.encoder = nn.Linear(16, 4)
        self.decoder = nn.Linear(2, 16)
        self.divergence = 0

    def forward(self, pictures, noise):
        mean, log_variance = self.encoder(pictures.view(-1, 16)).chunk(2, 1)
        self.divergence = (mean**2 + log_variance.exp() - log_variance - 1).sum() / 2
        return self.decoder(mean + noise * (log_variance / 2).exp()).sigmoid(), self.divergence


class Annealed(nn.Module):
    steps = 0

    def forward(self, outputs, pictures):
        weight = min(1, self.steps / 4) if self.training else 1
        self.steps += 1
        return F.binary_cross_entropy(outputs[0], pictures.view(-1, 16)) + 0.01 * weight * outputs[1]


criterion = Annealed


def dataset():
    pictures = torch.rand(128, 1, 4, 4).round()
    return TensorDataset(pictures, torch.randn(128, 2), pictures)
