"""Three models and their data, written as a user would: in plain PyTorch, without Twinclock."""

import torch
from sklearn.datasets import load_digits
from torch import nn
from torch.utils.data import TensorDataset

FEATURES = 16
CLASSES = 6


def draw(seed: int, *shape: int) -> torch.Tensor:
    """Return normally distributed numbers that depend only on a seed."""
    return torch.randn(*shape, generator=torch.Generator().manual_seed(seed))


def classes(scale: float = 1.0, noise: float = 0.0) -> TensorDataset:
    """Return random inputs with the labels of a fixed random network.

    Args:
        scale: a factor of the inputs, which changes the best learning rate.
        noise: the standard deviation of the noise in that network's logits.
    """
    inputs = draw(0, 1024, FEATURES)
    logits = torch.tanh(inputs @ draw(77, FEATURES, FEATURES) / 3) @ draw(78, FEATURES, CLASSES)
    logits += noise * draw(5, *logits.shape)
    return TensorDataset(scale * inputs, logits.argmax(1))


def perceptron(width: int = 32) -> nn.Module:
    """Return a classifier with one hidden layer."""
    return nn.Sequential(nn.Linear(FEATURES, width), nn.ReLU(), nn.Linear(width, CLASSES))


def digits() -> TensorDataset:
    """Return scikit-learn's 1,797 scanned digits of 8 x 8 pixels."""
    pixels, labels = load_digits(return_X_y=True)
    return TensorDataset(torch.tensor(pixels).float().view(-1, 1, 8, 8) / 8 - 1, torch.tensor(labels))


def convolutional() -> nn.Module:
    """Return a classifier of the digits."""
    return nn.Sequential(nn.Conv2d(1, 8, 3), nn.ReLU(), nn.MaxPool2d(2), nn.Flatten(), nn.Linear(72, 10))


def sentences() -> TensorDataset:
    """Return random sentences, each labelled with the topic that its words favour. A fifth of the labels is random."""
    generator = torch.Generator().manual_seed(0)
    words = torch.randint(300, (12000, 8), generator=generator)
    topics = torch.randn(300, 4, generator=generator)[words].sum(1).argmax(1)
    guesses = torch.randint(4, topics.shape, generator=generator)
    return TensorDataset(words, torch.where(torch.rand(topics.shape, generator=generator) < 0.2, guesses, topics))


class BagOfWords(nn.Module):
    """Classifies a sentence by the mean of its word vectors."""

    def __init__(self) -> None:
        super().__init__()
        self.words = nn.Embedding(300, 16)
        self.head = nn.Sequential(nn.Linear(16, 32), nn.GELU(), nn.Linear(32, 4))

    def forward(self, words: torch.Tensor) -> torch.Tensor:
        """Return the logits of the topics."""
        return self.head(self.words(words).mean(1))
