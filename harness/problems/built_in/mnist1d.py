"""A small convolutional network on MNIST-1D (Greydanus and Kobak, ICML 2024), on which parallel training pays.

Two choices make it behave as large problems do, in seconds. A step takes milliseconds, so it measures the processor and
not Python. Many training labels are drawn at random, so that gradients are noisy and a larger batch saves steps. The
test set keeps its true labels.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import ClassVar, override

import numpy as np
import torch
from torch import nn
from torch.nn.functional import cross_entropy

from harness.data_files.kept import Arrays
from harness.errors import require
from harness.problems.built_in.generated import load_or_generate
from harness.problems.built_in.mnist1d_signals import CLASSES, generate_signals
from harness.problems.evaluation.classes import MeanProbability, measure
from harness.problems.evaluation.tested_samples import count_tested_samples, note_untested_samples
from harness.problems.layered import Layered
from harness.rules import BelowOne, Count, Natural

_KERNEL_SIZE = 5
_GROUPS = 4  # of GroupNorm
_EVALUATED_AT_ONCE = 256  # the activations of larger batches leave the core's cache


class GlobalMaxPool(nn.Module):
    """The largest value of each channel, wherever the digit lies."""

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Map shape (batch, channels, points) to (batch, channels)."""
        return x.max(2).values


@dataclass(frozen=True)
class MNIST1D(Layered):
    """Cross entropy of the classes of signals. conf/problem/mnist1d.yaml describes the settings."""

    loss_reads: ClassVar[tuple[str, ...]] = ("train",)

    samples: Count
    test_samples: Count
    label_noise: BelowOne
    evaluated_samples: Count
    seed: Natural
    layers: Count
    channels: Count

    def __post_init__(self) -> None:
        super().__post_init__()
        require(self.channels % _GROUPS == 0, "problem.channels", f"must be a multiple of {_GROUPS}", self.channels)
        require(self.seed < 2**32, "problem.seed", "must be below 2^32", self.seed)

    @property
    @override
    def num_samples(self) -> int:
        return self.samples

    @cached_property
    def train(self) -> tuple[torch.Tensor, torch.Tensor]:
        """The signals, shape (samples, 1, 40), and their labels, of which `label_noise` are random."""
        signals, classes = (tensor[: self.samples] for tensor in self._all)
        random = np.random.default_rng(self.seed)
        is_noisy = random.random(self.samples) < self.label_noise
        return signals, torch.from_numpy(np.where(is_noisy, random.integers(CLASSES, size=self.samples), classes))

    @cached_property
    @override
    def labels(self) -> torch.Tensor:
        return self.train[1]

    def build_model(self, device: torch.device, seed: int) -> nn.Sequential:
        """Return a model with torch's default initialisation, drawn on the CPU, so that it is equal on every device."""
        width = self.channels
        with torch.random.fork_rng(devices=[]):
            torch.default_generator.manual_seed(seed)
            blocks = [_make_block(1, width, 2), *(_make_block(width, width, 1) for _ in range(self.layers - 1))]
            head = nn.Sequential(GlobalMaxPool(), nn.LayerNorm(width), nn.Linear(width, CLASSES))
        return nn.Sequential(*blocks, head).to(device, getattr(torch, self.dtype))

    @override
    def gather(self, samples: torch.Tensor) -> tuple[torch.Tensor, ...]:
        return tuple(tensor.index_select(0, samples) for tensor in self.train)

    @override
    def objective(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        return cross_entropy(outputs, targets)

    @override
    def tensor_plan(self) -> Mapping[str, str]:
        """Make the linear layer column-parallel; convolutions are replicated."""
        return {f"{self.layers}.2": "column"}  # the third module of the head, which follows the blocks

    @override
    def deepened(self, layers: int) -> str:
        return f"problem.layers={layers - 1}"

    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """Return the cross entropy of the first samples of both sets, and the accuracy on those of the test set."""
        train = (tensor[: self.evaluated_samples] for tensor in self.train)
        test = (tensor[self.samples :][: count_tested_samples(self, self.evaluated_samples)] for tensor in self._all)
        train_loss, _ = measure(model, zip(*(tensor.split(_EVALUATED_AT_ONCE) for tensor in train), strict=True))
        test_loss, accuracy = measure(model, zip(*(tensor.split(_EVALUATED_AT_ONCE) for tensor in test), strict=True))
        return {"train/loss": train_loss, "eval/loss": test_loss, "eval/accuracy": accuracy}

    @override
    def evaluate_ensemble(self, models: Sequence[nn.Module]) -> dict[str, float]:
        return self.evaluate(MeanProbability(models))

    @property
    @override
    def _has_partial_curves(self) -> bool:
        return self.test_samples > count_tested_samples(self, self.evaluated_samples)

    @override
    def notices(self) -> list[str]:
        return note_untested_samples(self, self.evaluated_samples, self.test_samples)

    @cached_property
    def _all(self) -> tuple[torch.Tensor, torch.Tensor]:
        """The signals and true classes of the training set, followed by those of the test set."""
        total = self.samples + self.test_samples

        def generate() -> Arrays:
            signals, classes = generate_signals(total, self.seed)
            return {"signals": signals[:, None].astype(self.dtype), "classes": classes}

        data = load_or_generate(("mnist1d", total, self.seed, self.dtype), generate)
        return data["signals"], data["classes"]


def _make_block(inputs: int, outputs: int, stride: int) -> nn.Sequential:
    convolution = nn.Conv1d(inputs, outputs, _KERNEL_SIZE, stride, padding=_KERNEL_SIZE // 2)
    return nn.Sequential(convolution, nn.GroupNorm(_GROUPS, outputs), nn.ReLU())
