"""The models of the benchmark `one_gpu` as a user would write them, with synthetic data that they can learn."""

import torch
from torch import nn
from torch.nn import functional
from torch.utils.data import TensorDataset

CLASSES = 10
CHARACTERS = 65
HEADS = 6


class Residual(nn.Module):
    """The basic block of a ResNet (He et al., CVPR 2016)."""

    def __init__(self, inputs: int, outputs: int, stride: int) -> None:
        super().__init__()
        first = nn.Conv2d(inputs, outputs, 3, stride, 1, bias=False), nn.BatchNorm2d(outputs), nn.ReLU()
        self.body = nn.Sequential(*first, nn.Conv2d(outputs, outputs, 3, 1, 1, bias=False), nn.BatchNorm2d(outputs))
        self.shortcut: nn.Module = nn.Identity()
        if stride > 1:
            self.shortcut = nn.Sequential(nn.Conv2d(inputs, outputs, 1, stride, bias=False), nn.BatchNorm2d(outputs))

    def forward(self, images: torch.Tensor) -> torch.Tensor:
        """Return the block's features."""
        return functional.relu(self.body(images) + self.shortcut(images))


def resnet(width: int, length: int) -> nn.Module:
    """Return a ResNet-18 for small images of any side `length`. With a width of 64 it has 11 million parameters."""
    layers = [nn.Conv2d(3, width, 3, 1, 1, bias=False), nn.BatchNorm2d(width), nn.ReLU()]
    layers += [Residual(width, width, 1), Residual(width, width, 1)]
    for channels in (2 * width, 4 * width, 8 * width):
        layers += [Residual(channels // 2, channels, 2), Residual(channels, channels, 1)]
    return nn.Sequential(*layers, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(8 * width, CLASSES))


def resnet_data(samples: int, length: int) -> TensorDataset:
    """Return square images, each of which is a faint pattern of its class in noise."""
    generator = torch.Generator().manual_seed(0)
    patterns = torch.randn(CLASSES, 3, length, length, generator=generator)
    labels = torch.randint(CLASSES, (samples,), generator=generator)
    noise = torch.randn(samples, 3, length, length, generator=generator)
    return TensorDataset(noise.add_(patterns[labels], alpha=0.1), labels)


class Block(nn.Module):
    """A transformer's block with causal attention."""

    def __init__(self, width: int) -> None:
        super().__init__()
        self.project = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 3 * width))
        self.mix = nn.Linear(width, width)
        widen = nn.LayerNorm(width), nn.Linear(width, 4 * width), nn.GELU()
        self.perceptron = nn.Sequential(*widen, nn.Linear(4 * width, width))

    def forward(self, states: torch.Tensor) -> torch.Tensor:
        """Return the next states, shape (batch, tokens, width)."""
        query, key, value = self.project(states).unflatten(-1, (3, HEADS, -1)).permute(2, 0, 3, 1, 4)
        attended = functional.scaled_dot_product_attention(query, key, value, is_causal=True)
        states = states + self.mix(attended.transpose(1, 2).flatten(2))
        return states + self.perceptron(states)


class Gpt(nn.Module):
    """A GPT of six blocks for `length` characters. With a width of 384 it has 11 million parameters."""

    def __init__(self, width: int, length: int) -> None:
        super().__init__()
        self.tokens = nn.Embedding(CHARACTERS, width)
        self.positions = nn.Parameter(torch.zeros(length, width))
        self.blocks = nn.Sequential(*(Block(width) for _ in range(6)))
        self.head = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, CHARACTERS))

    def forward(self, tokens: torch.Tensor) -> torch.Tensor:
        """Return the logits of each next character."""
        return self.head(self.blocks(self.tokens(tokens) + self.positions))


def gpt_data(samples: int, length: int) -> TensorDataset:
    """Return texts in which each character is one to four places after the one before it, and their next characters."""
    generator = torch.Generator().manual_seed(0)
    first = torch.randint(CHARACTERS, (samples, 1), generator=generator)
    texts = (first + torch.randint(1, 5, (samples, length + 1), generator=generator).cumsum(1)) % CHARACTERS
    return TensorDataset(texts[:, :-1].contiguous(), texts[:, 1:].contiguous())


def cross_entropy(logits: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    """Return the mean loss of all images or tokens."""
    return functional.cross_entropy(logits.flatten(0, -2), labels.flatten())
