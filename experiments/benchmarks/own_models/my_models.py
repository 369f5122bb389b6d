"""Three models and their data, written as a user would: in plain PyTorch, without Twinclock."""

import torch
from sklearn.datasets import load_digits
from torch import nn
from torch.utils.data import TensorDataset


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


def measurements() -> TensorDataset:
    """Return noisy measurements of a smooth function of 12 variables."""
    generator = torch.Generator().manual_seed(0)
    inputs = torch.randn(12000, 12, generator=generator)
    values = torch.tanh(inputs @ torch.randn(12, 4, generator=generator) / 2).sum(1, keepdim=True)
    return TensorDataset(inputs, values + 0.5 * torch.randn(values.shape, generator=generator))


def perceptron() -> nn.Module:
    """Return a regression model for the measurements."""
    return nn.Sequential(nn.Linear(12, 64), nn.Tanh(), nn.Linear(64, 1))
