"""A model of which only the number of parameters and the time of a step are known, as in most papers.

Its equal layers compute nothing, but spend their share of that time: a third forward, and two thirds backward. So
gradients become ready at an even pace. Optimizers, compression and messages work on tensors of the true total size.
"""

import math
from dataclasses import dataclass
from typing import Any, ClassVar, override

import torch
from torch import nn

from harness.errors import UserError, require
from harness.problems.base import Problem
from harness.problems.batch import Samples
from harness.problems.fake.spending import spend_time
from harness.rules import Count, Positive


class _TimedLayerPass(
    torch.autograd.Function
):  # spends a layer's simulated time, and gives its weights empty gradients
    @staticmethod
    @override
    def forward(context: Any, inputs: torch.Tensor, forward_s: float, *weights: torch.Tensor) -> torch.Tensor:
        context.forward_s = forward_s
        context.save_for_backward(*weights)
        return spend_time(inputs, forward_s)

    @staticmethod
    @override
    def backward(context: Any, *gradients: torch.Tensor) -> tuple[torch.Tensor | None, ...]:
        return spend_time(gradients[0], 2 * context.forward_s), None, *map(torch.empty_like, context.saved_tensors)


class _Layer(nn.Module):
    """A square matrix and a vector, which have `size` parameters together."""

    def __init__(self, size: int, sample_s: float, dtype: torch.dtype, device: torch.device) -> None:
        super().__init__()
        side = math.isqrt(size - 1)
        self.weight = nn.Parameter(torch.empty(side, side, dtype=dtype, device=device))
        self.bias = nn.Parameter(torch.empty(size - side * side, dtype=dtype, device=device))
        self.sample_s = sample_s  # the seconds of the layer's forward and backward pass for one sample

    @override
    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        return _TimedLayerPass.apply(inputs, len(inputs) * self.sample_s / 3, self.weight, self.bias)


@dataclass(frozen=True)
class Sized(Problem):
    """A stand-in with fake tensors for a measured model.

    Args:
        layers: the number of equal layers.
        step_s: the seconds of the forward and backward pass over one batch.
        batch_size: the samples of that batch.
        samples: the samples of an epoch.
    """

    dtypes: ClassVar[tuple[str, ...]] = ("float32", "float64", "bfloat16")

    parameters: Positive
    layers: Count
    step_s: float | None
    batch_size: Count
    samples: Count

    def __post_init__(self) -> None:
        super().__post_init__()
        rule = f"must be a whole number such as 25.6e6, at least 2 for each of {self.layers} layers"
        is_whole = self.parameters == round(self.parameters)
        require(is_whole and self.parameters >= 2 * self.layers, "problem.parameters", rule, self.parameters)
        if self.step_s is None:
            raise UserError("a sized model needs the time of its step on one device: add measured.step_s=SECONDS")
        if not self.step_s > 0:
            raise UserError(f"measured.step_s must be > 0, got {self.step_s}")

    @property
    @override
    def is_fake(self) -> bool:
        return True

    @property
    @override
    def num_samples(self) -> int:
        return self.samples

    @override
    def notices(self) -> list[str]:
        return ["the memory of a sized model leaves out its activations, which are unknown"]

    @override
    def build_model(self, device: torch.device, seed: int) -> nn.Module:
        assert self.step_s is not None
        size, rest = divmod(round(self.parameters), self.layers)  # the first `rest` layers get one parameter more
        sample_s = self.step_s / self.batch_size / self.layers
        dtype = getattr(torch, self.dtype)
        return nn.Sequential(*(_Layer(size + (layer < rest), sample_s, dtype, device) for layer in range(self.layers)))

    @override
    def loss(self, model: nn.Module, samples: Samples) -> torch.Tensor:
        weight = next(model.parameters())
        return model(torch.empty(len(samples), 1, dtype=weight.dtype, device=weight.device)).mean()

    @override
    def evaluate(self, model: nn.Module) -> dict[str, float]:
        raise UserError("a sized model has no loss: train another problem with timed_as=sized")
