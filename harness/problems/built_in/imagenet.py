"""ResNet-50 and VGG-16, with which most papers time all-reduce, parameter servers and gossip."""

from abc import abstractmethod
from dataclasses import dataclass
from typing import Annotated, ClassVar, override

import torch
from torch import nn
from torch.nn.functional import cross_entropy

from harness.errors import require
from harness.problems.built_in.convolutional import PoolingHead
from harness.problems.evaluation.classes import AT_ONCE, evenly, measure
from harness.problems.layered import Layered
from harness.problems.without_values import check_fake_step
from harness.rules import Count, Natural, Several, Within

_SHRINKING = 32  # both networks halve the size of an image five times


@dataclass(frozen=True)
class SyntheticImageNet(Layered):
    """Cross entropy of the classes of images that come from a formula, for timing steps without an input pipeline.

    Args:
        channels: the number of channels of the first convolution.
        image_size: the number of rows of an image, and of its columns.
        channels_last: whether images, and so all activations, are in `torch.channels_last`.
        samples: the size of the training set.
        seed: the seed of the images.
        fake: whether the model has fake tensors; False computes with real values.
        evaluated_samples: the most samples on which the loss is measured.
    """

    dtypes: ClassVar[tuple[str, ...]] = ("float32", "float64", "bfloat16")

    channels: Count
    image_size: Annotated[int, Within(_SHRINKING)]
    classes: Several
    channels_last: bool
    samples: Count
    seed: Natural
    fake: bool
    evaluated_samples: Count

    @property
    @override
    def is_fake(self) -> bool:
        return self.fake

    @property
    @override
    def num_samples(self) -> int:
        return self.samples

    @property
    @override
    def flops_per_sample(self) -> float | None:
        return check_fake_step(self) if self.fake else None

    def gather(self, samples: torch.Tensor) -> tuple[torch.Tensor, ...]:
        """Return the pixels, shape (batch, 3, rows, columns), and the classes, shape (batch,).

        An image has waves whose frequency depends on its class, and whose phase depends on the sample.
        """
        classes = samples.long() % self.classes
        places = torch.arange(3 * self.image_size, device=samples.device).view(3, -1)
        angles = (3 * (1 + classes) / self.classes)[:, None, None] * places + (samples + self.seed)[:, None, None]
        waves = angles.sin().to(getattr(torch, self.dtype))  # (batch, 3, rows)
        return waves[:, :, :, None] + waves[:, :, None, :], classes

    def build_model(self, device: torch.device, seed: int) -> nn.Sequential:
        """Return a model with the random weights of He et al., ICCV 2015, which are equal on every device."""
        with torch.device("meta" if device.type == "meta" else "cpu"):
            model = self.build_layers()
        for module in model.modules():
            if isinstance(module, nn.Conv2d):
                nn.init.kaiming_normal_(module.weight, nonlinearity="relu")
        if self.channels_last:
            model[0] = nn.Sequential(ChannelsLast(), model[0])
        return model.to(device, getattr(torch, self.dtype))

    @abstractmethod
    def build_layers(self) -> nn.Sequential:
        """Return the layers of the model."""

    @override
    def objective(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        return cross_entropy(outputs, targets)

    @override
    def evaluate(self, model: nn.Module) -> dict[str, float]:
        evaluated = evenly(self.samples, self.evaluated_samples)
        loss, _ = measure(model, (self.gather(part) for part in evaluated.split(AT_ONCE)))
        return {"train/loss": loss}


class ChannelsLast(nn.Module):
    """Converts images to the memory format that tensor cores need. Later layers keep it."""

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Return the same values in `torch.channels_last`."""
        return x.contiguous(memory_format=torch.channels_last)


class Bottleneck(nn.Module):
    """A residual block of a 1 x 1, a 3 x 3 and a 1 x 1 convolution. Its shortcut projects if the shape changes."""

    def __init__(self, inputs: int, width: int, stride: int) -> None:
        super().__init__()
        outputs = 4 * width
        self.change = nn.Sequential(
            *_build_convolution(inputs, width, 1, 1),
            nn.ReLU(inplace=True),
            *_build_convolution(width, width, 3, stride),
            nn.ReLU(inplace=True),
            *_build_convolution(width, outputs, 1, 1),
        )
        projection = _build_convolution(inputs, outputs, 1, stride) if inputs != outputs else []
        self.shortcut = nn.Sequential(*projection)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Map shape (batch, inputs, rows, columns) to (batch, 4 width, rows / stride, columns / stride)."""
        return self.change(x).add_(self.shortcut(x)).relu_()


@dataclass(frozen=True)
class BottleneckResNet(SyntheticImageNet):
    """The residual networks of He, Zhang, Ren and Sun (CVPR 2016), table 1, with 50 layers or more.

    As in torchvision, the 3 x 3 convolution of a block has the stride ("version 1.5").

    Args:
        stages: the number of blocks of each stage.
    """

    stages: list[Count]

    def __post_init__(self) -> None:
        super().__post_init__()
        require(1 <= len(self.stages) <= 4, "problem.stages", "must have 1 to 4 numbers, as [3,4,6,3]", self.stages)

    @override
    def build_layers(self) -> nn.Sequential:
        inputs = self.channels
        stem = nn.Sequential(*_build_convolution(3, inputs, 7, 2), nn.ReLU(inplace=True), nn.MaxPool2d(3, 2, 1))
        model = nn.Sequential(stem)
        for stage, blocks in enumerate(self.stages):
            width = self.channels * 2**stage
            for block in range(blocks):
                model.append(Bottleneck(inputs, width, stride=2 if stage > 0 and block == 0 else 1))
                inputs = 4 * width
        return model.append(PoolingHead(inputs, self.classes))


@dataclass(frozen=True)
class VGG16(SyntheticImageNet):
    """Configuration D of Simonyan and Zisserman (ICLR 2015), table 1. We leave out its dropout.

    Args:
        hidden: the number of units of each of the two hidden linear layers.
    """

    hidden: Count

    @override
    def build_layers(self) -> nn.Sequential:
        model = nn.Sequential()
        inputs = 3
        for factor, convolutions in (1, 2), (2, 2), (4, 3), (8, 3), (8, 3):  # each stage has factor x `channels`
            for _ in range(convolutions):
                block = nn.Sequential(nn.Conv2d(inputs, factor * self.channels, 3, padding=1), nn.ReLU(inplace=True))
                model.append(block)
                inputs = factor * self.channels
            block.append(nn.MaxPool2d(2))  # the pooling joins the stage's last block
        features = inputs * (self.image_size // _SHRINKING) ** 2
        model.append(nn.Sequential(nn.Flatten(), nn.Linear(features, self.hidden), nn.ReLU()))
        model.append(nn.Sequential(nn.Linear(self.hidden, self.hidden), nn.ReLU()))
        return model.append(nn.Linear(self.hidden, self.classes))


def _build_convolution(inputs: int, outputs: int, size: int, stride: int) -> list[nn.Module]:
    """Return a convolution and its BatchNorm."""
    return [nn.Conv2d(inputs, outputs, size, stride, padding=size // 2, bias=False), nn.BatchNorm2d(outputs)]
