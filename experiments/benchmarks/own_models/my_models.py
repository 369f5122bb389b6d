"""Five models and their data, written as a user would: in plain PyTorch, without Twinclock."""

import math

import torch
from sklearn.datasets import load_digits
from torch import nn
from torch.nn import functional
from torch.utils.data import TensorDataset

TEXTURES = 8
SIDE = 8  # of an image, in pixels
VOCABULARY = 24
CONTEXT = 6  # in tokens
RHYTHMS = 5
READINGS = 6  # of a signal
USERS = 60
ITEMS = 40


def textures(size: int, seed: int) -> TensorDataset:
    """Return noisy images of stripes, each labelled with the direction of its stripes."""
    generator = torch.Generator().manual_seed(seed)
    labels = torch.randint(TEXTURES, (size,), generator=generator)
    angles = (math.pi * labels / TEXTURES).view(-1, 1, 1, 1)
    rows, columns = torch.meshgrid(torch.arange(SIDE), torch.arange(SIDE), indexing="ij")
    phases = 2 * math.pi * torch.rand(size, 1, 1, 1, generator=generator)
    stripes = torch.sin(1.2 * (rows * angles.cos() + columns * angles.sin()) + phases)
    return TensorDataset(stripes + 0.9 * torch.randn(stripes.shape, generator=generator), labels)


def convolutional() -> nn.Module:
    """Return a classifier of the images, which has two convolutions with BatchNorm."""
    first = [nn.Conv2d(1, 8, 3, bias=False), nn.BatchNorm2d(8), nn.ReLU()]
    second = [nn.Conv2d(8, 16, 3, stride=2, bias=False), nn.BatchNorm2d(16), nn.ReLU()]
    return nn.Sequential(*first, *second, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(16, TEXTURES))


def phrases(size: int, seed: int) -> TensorDataset:
    """Return sequences and their next tokens. The distribution of a token depends on the two tokens before it."""
    language = torch.Generator().manual_seed(100)
    after_last, after_previous = 2 * torch.randn(2, VOCABULARY, VOCABULARY, generator=language)
    generator = torch.Generator().manual_seed(seed)
    tokens = torch.randint(VOCABULARY, (size, CONTEXT + 1), generator=generator)
    for position in range(2, CONTEXT + 1):
        logits = after_last[tokens[:, position - 1]] + after_previous[tokens[:, position - 2]]
        tokens[:, position] = torch.multinomial(logits.softmax(1), 1, generator=generator).squeeze(1)
    return TensorDataset(tokens[:, :-1], tokens[:, 1:])


class CausalTransformer(nn.Module):
    """Predicts each next token with one block of causal attention."""

    def __init__(self, width: int = 24) -> None:
        super().__init__()
        self.tokens = nn.Embedding(VOCABULARY, width)
        self.positions = nn.Parameter(torch.randn(CONTEXT, width))
        self.projection = nn.Linear(width, 3 * width)
        self.mlp = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, width), nn.GELU(), nn.Linear(width, width))
        self.head = nn.Linear(width, VOCABULARY)

    def forward(self, tokens: torch.Tensor) -> torch.Tensor:
        """Return the logits of the next tokens, in the shape (batch, vocabulary, position)."""
        hidden = self.tokens(tokens) + self.positions
        queries, keys, values = self.projection(hidden).unsqueeze(1).chunk(3, dim=-1)
        hidden = hidden + functional.scaled_dot_product_attention(queries, keys, values, is_causal=True).squeeze(1)
        return self.head(hidden + self.mlp(hidden)).transpose(1, 2)


def prices(size: int, seed: int) -> TensorDataset:
    """Return ten standardised features, and a price of about 140 that is Friedman's first function of five of them."""
    generator = torch.Generator().manual_seed(seed)
    features = torch.rand(size, 10, generator=generator)
    first, second, third, fourth, fifth = features.T[:5]
    values = 100 * torch.sin(math.pi * first * second) + 200 * (third - 0.5) ** 2 + 100 * fourth + 50 * fifth
    values += 10 * torch.randn(size, generator=generator)
    return TensorDataset((features - 0.5) * math.sqrt(12), values.unsqueeze(1))


def regressor() -> nn.Module:
    """Return a perceptron with two hidden layers, which predicts a price."""
    return nn.Sequential(nn.Linear(10, 64), nn.ReLU(), nn.Linear(64, 64), nn.ReLU(), nn.Linear(64, 1))


def signals(size: int, seed: int) -> TensorDataset:
    """Return noisy readings of two sensors that oscillate, each pair labelled with its frequency."""
    generator = torch.Generator().manual_seed(seed)
    labels = torch.randint(RHYTHMS, (size,), generator=generator)
    frequencies = (0.5 + 0.35 * labels).view(-1, 1, 1)
    phases = 2 * math.pi * torch.rand(size, 1, 2, generator=generator)
    waves = torch.sin(frequencies * torch.arange(READINGS).view(-1, 1) + phases)  # (sample, reading, sensor)
    return TensorDataset(waves + 0.4 * torch.randn(waves.shape, generator=generator), labels)


class RecurrentClassifier(nn.Module):
    """Classifies a signal by the last state of a GRU."""

    def __init__(self, width: int = 24) -> None:
        super().__init__()
        self.gru = nn.GRU(2, width, batch_first=True)
        self.head = nn.Linear(width, RHYTHMS)

    def forward(self, readings: torch.Tensor) -> torch.Tensor:
        """Return the logits of the frequencies."""
        states, _ = self.gru(readings)
        return self.head(states[:, -1])


def ratings(size: int, seed: int) -> TensorDataset:
    """Return pairs of a user and an item, each with a noisy rating that follows from three hidden tastes."""
    population = torch.Generator().manual_seed(200)
    tastes = torch.randn(USERS, 3, generator=population)
    qualities = torch.randn(ITEMS, 3, generator=population)
    generator = torch.Generator().manual_seed(seed)
    users = torch.randint(USERS, (size,), generator=generator)
    items = torch.randint(ITEMS, (size,), generator=generator)
    stars = 3 + 0.6 * (tastes[users] * qualities[items]).sum(1) + 0.4 * torch.randn(size, generator=generator)
    return TensorDataset(torch.stack([users, items], dim=1), stars)


class Recommender(nn.Module):
    """Predicts a rating by the product of the embeddings of a user and an item."""

    def __init__(self, width: int = 8) -> None:
        super().__init__()
        self.users = nn.Embedding(USERS, width)
        self.items = nn.Embedding(ITEMS, width)
        self.offset = nn.Parameter(torch.tensor([3.0]))
        nn.init.normal_(self.users.weight, std=0.1)
        nn.init.normal_(self.items.weight, std=0.1)

    def forward(self, pairs: torch.Tensor) -> torch.Tensor:
        """Return the rating of each pair."""
        return (self.users(pairs[:, 0]) * self.items(pairs[:, 1])).sum(1) + self.offset


def readme_network(width: int) -> nn.Module:
    """Return the network of the README."""
    layers = [nn.Conv2d(1, width, 3), nn.GELU(), nn.Conv2d(width, width, 3), nn.GELU()]
    return nn.Sequential(*layers, nn.Flatten(), nn.Linear(16 * width, 10))


def readme_dataset(copies: int = 4) -> TensorDataset:
    """Return the data of the README: scikit-learn's digits, several times over, under heavy noise."""
    digits = load_digits()
    images = torch.tensor(digits.images / 16).float().repeat(copies, 1, 1).unsqueeze(1)
    noise = torch.randn(images.shape, generator=torch.Generator().manual_seed(0))  # as under `problem.seed=0`
    return TensorDataset(images + 0.4 * noise, torch.tensor(digits.target).repeat(copies))
