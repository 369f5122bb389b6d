"""Convolutional networks on images: a small one, and ResNet-20."""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import override

import torch
from torch import nn
from torch.nn.functional import pad, relu

from harness.errors import require
from harness.problems.built_in.images import ImageClassification
from harness.rules import Count


@dataclass(frozen=True)
class SmallCNN(ImageClassification):
    """Two convolutions, each followed by 2 x 2 max pooling, and two linear layers (as LeCun et al., 1998).

    Args:
        channels: the number of channels of the first convolution; the second one has twice as many.
        hidden: the number of units between the two linear layers.
    """

    channels: Count
    hidden: Count

    @override
    def layers(self) -> nn.Sequential:
        inputs, rows, columns = self.image_shape
        pixels = (rows // 4) * (columns // 4)  # after both poolings
        return nn.Sequential(
            *(nn.Conv2d(inputs, self.channels, 3, padding=1), nn.ReLU(), nn.MaxPool2d(2)),
            *(nn.Conv2d(self.channels, 2 * self.channels, 3, padding=1), nn.ReLU(), nn.MaxPool2d(2)),
            *(nn.Flatten(), nn.Linear(2 * self.channels * pixels, self.hidden), nn.ReLU()),
            nn.Linear(self.hidden, self.num_classes),
        )

    def tensor_plan(self) -> Mapping[str, str]:
        """Make the linear layers column-parallel and row-parallel; convolutions are replicated."""
        return {"7": "column", "9": "row"}  # their indices in `layers`


class Residual(nn.Module):
    """x + f(x), where f is two convolutions. Where channels grow, images shrink, and x is padded with zero channels.

    This is option A of He et al.'s section 4.2, which has no weights.
    """

    def __init__(self, inputs: int, outputs: int, groups: int) -> None:
        super().__init__()
        self.stride, self.added = (1, 0) if inputs == outputs else (2, outputs - inputs)  # `added` zero channels
        self.first = nn.Conv2d(inputs, outputs, 3, stride=self.stride, padding=1, bias=False)
        self.first_norm = nn.GroupNorm(groups, outputs)
        self.second = nn.Conv2d(outputs, outputs, 3, padding=1, bias=False)
        self.second_norm = nn.GroupNorm(groups, outputs)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Map shape (batch, inputs, rows, columns) to (batch, outputs, rows / stride, columns / stride)."""
        change = self.second_norm(self.second(relu(self.first_norm(self.first(x)))))
        before = self.added // 2
        behind = self.added - self.added // 2
        return relu(pad(x[:, :, :: self.stride, :: self.stride], (0, 0, 0, 0, before, behind)) + change)


class PoolingHead(nn.Module):
    """Global average pooling, then a linear layer that returns the logits."""

    def __init__(self, channels: int, classes: int) -> None:
        super().__init__()
        self.linear = nn.Linear(channels, classes)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Map shape (batch, channels, rows, columns) to (batch, classes)."""
        return self.linear(x.mean((2, 3)))


@dataclass(frozen=True)
class ResNet(ImageClassification):
    """The residual networks of He, Zhang, Ren and Sun (CVPR 2016), section 4.2, of 6 n + 2 layers; n = 3 is ResNet-20.

    We deviate in that group normalisation (Wu and He, ECCV 2018) replaces batch normalisation. With batch
    normalisation, the gradient of a batch is not the mean of the gradients of its parts, and a model has statistics
    besides its parameters: workers that share a batch, and micro-batches, would not compute what one worker does.

    Args:
        channels: the number of channels of the first stage (16 in the paper); the second and third have two and four
            times as many.
        blocks: n, the number of two-convolution blocks in each of the three stages.
        groups: the number of groups in group normalisation.
    """

    channels: Count
    blocks: Count
    groups: Count

    def __post_init__(self) -> None:
        super().__post_init__()
        rule = f"must divide problem.channels={self.channels}"
        require(self.channels % self.groups == 0, "problem.groups", rule, self.groups)

    @override
    def deepened(self, layers: int) -> str:
        return f"problem.blocks={math.ceil((layers - 2) / 3)}"  # the first layer, three stages of blocks, and the head

    def layers(self) -> nn.Sequential:
        """Return the layers; convolutions are initialised as in He et al., ICCV 2015, section 2.2."""
        first = nn.Conv2d(self.image_shape[0], self.channels, 3, padding=1, bias=False)
        stages = [stage * self.channels for stage in (1, 2, 4) for _ in range(self.blocks)]  # each block's channels
        sizes = zip([self.channels, *stages], stages, strict=False)
        model = nn.Sequential(
            nn.Sequential(first, nn.GroupNorm(self.groups, self.channels), nn.ReLU()),
            *(Residual(inputs, outputs, self.groups) for inputs, outputs in sizes),
            PoolingHead(4 * self.channels, self.num_classes),
        )
        for module in model.modules():
            if isinstance(module, nn.Conv2d):
                nn.init.kaiming_normal_(module.weight, nonlinearity="relu")
        return model
