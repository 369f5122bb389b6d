"""Small models and data whose curves make it hard to choose a target. The benchmark `taken_targets` tunes them."""

from functools import cache

import torch
from torch import nn
from torch.utils.data import TensorDataset

FEATURES = 16
CLASSES = 6
PRETRAINING_SCALE = 8.0


def draw(seed: int, *shape: int) -> torch.Tensor:
    """Return normally distributed numbers that depend only on a seed."""
    return torch.randn(*shape, generator=torch.Generator().manual_seed(seed))


def classes(
    seed: int = 0, size: int = 1024, scale: float = 1.0, noise: float = 0.0, shift: float = 0.0
) -> TensorDataset:
    """Return random inputs with the labels of a fixed random network.

    Args:
        scale: a factor of the inputs, which changes the best learning rate.
        noise: the standard deviation of the noise in that network's logits.
        shift: how far the task differs from the one without it.
    """
    inputs = draw(seed, size, FEATURES)
    logits = torch.tanh(inputs @ draw(77, FEATURES, FEATURES) / 3) @ draw(78, FEATURES, CLASSES)
    logits += shift * inputs[:, :CLASSES] + noise * draw(seed + 5, size, CLASSES)
    return TensorDataset(scale * inputs, logits.argmax(1))


def large_values() -> TensorDataset:
    """Return a linear regression whose initial loss is about a thousand times its lowest."""
    inputs = draw(0, 1024, FEATURES) * torch.linspace(0.3, 1, FEATURES)
    return TensorDataset(inputs, 18 * inputs @ draw(3, FEATURES, 1) + draw(4, 1024, 1))


def perceptron(width: int = 32) -> nn.Module:
    """Return a classifier with one hidden layer."""
    return nn.Sequential(nn.Linear(FEATURES, width), nn.ReLU(), nn.Linear(width, CLASSES))


def linear(outputs: int = CLASSES) -> nn.Module:
    """Return a linear model."""
    return nn.Linear(FEATURES, outputs)


def pretrained() -> nn.Module:
    """Return a classifier that has already learnt the task without a shift."""
    model = perceptron()
    model.load_state_dict(_pretrain())
    return model


@cache
def _pretrain() -> dict[str, torch.Tensor]:
    inputs, labels = classes(seed=9, size=4096, scale=PRETRAINING_SCALE).tensors
    with torch.random.fork_rng(devices=[]), torch.enable_grad():
        torch.manual_seed(0)
        model = perceptron()
        optimizer = torch.optim.Adam(model.parameters(), lr=3e-3)
        for _ in range(500):
            optimizer.zero_grad()
            nn.functional.cross_entropy(model(inputs), labels).backward()
            optimizer.step()
    return model.state_dict()
