"""Records the operators of typical layers and of arithmetic on flat models, and times them in their order.

An operator that is repeated alone finds its code and data in the caches, unlike in a pass through a model.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar, override

import numpy as np
import torch
from torch import nn
from torch.nn.functional import cross_entropy, scaled_dot_product_attention

from algorithms.base import Algorithm, Baseline
from hardware.simulated.costs.compute import Roofline
from hardware.simulated.torch_tools.operators import ALIAS, ALLOCATE
from harness.calibration import twins
from harness.core.worker import Worker
from harness.environment.dispatch_mode import DispatchMode
from harness.problems.base import Problem

DENSE = ((8, 24), (24, 96), (24, 384), (384, 48), (256, 256))  # (samples, features)
IMAGES = ((4, 4, 6), (24, 12, 6), (16, 12, 16), (8, 48, 16))  # (samples, channels, pixels per side)
SIGNALS = ((8, 8, 12), (64, 24, 28), (128, 16, 16))  # (samples, channels, positions)
# (samples, positions, features per head)
SEQUENCES = ((2, 8, 8), (12, 24, 12), (8, 48, 6), (6, 16, 64), (4, 96, 16), (2, 128, 48))
SLICES = ((2, 6, 6), (512, 6, 3), (512, 3, 6), (64, 12, 24), (16, 6, 384))  # shapes of non-contiguous tensors
VECTORS = (512, 16_384, 262_144)  # vector lengths
HEADS = 4
UNTIMED, TIMED = 2, 4  # repetitions of a pass in a round


@dataclass(frozen=True)
class RecordedCall:
    """A recorded call of an operator."""

    operator: Any
    inputs: tuple
    options: dict[str, Any]
    output: Any

    @property
    def name(self) -> str:
        """The operator's name in torch, as `Roofline` uses it."""
        return self.operator.overloadpacket.__name__

    def timed(self) -> float:
        """Repeat the call, and return its seconds."""
        begin_s = time.perf_counter()
        self.operator(*self.inputs, **self.options)
        return time.perf_counter() - begin_s

    def seconds(self, compute: Roofline) -> float:
        """Return the seconds of this call's flops and bytes, which a calibration fits, without its launch."""
        return compute.time_flops_and_bytes(self.operator, self.inputs, self.options, self.output)


Pass = dict[str, RecordedCall]  # the calls of a pass in order, each under a unique name


class _Recorder(DispatchMode):
    """Records the operators that run in this context, except those that only make views or allocate memory."""

    def __init__(self) -> None:
        super().__init__()
        self.calls: list[RecordedCall] = []

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        output = func(*args, **(kwargs or {}))
        call = RecordedCall(func, args, kwargs or {}, output)
        is_free = func.is_view or func in ALIAS or call.name in ALLOCATE
        if func.namespace == "aten" and not is_free:
            self.calls.append(call)
        return output


def recorded() -> list[Pass]:
    """Run each example computation (a pass) once, and return the calls of operators that it makes."""
    passes = []
    for number, run in enumerate(_list_passes()):
        with _Recorder() as recorder:
            run()
        passes.append({f"{call.name} {number}.{place}": call for place, call in enumerate(recorder.calls)})
    return passes


@dataclass(frozen=True)
class Repeating(Algorithm):
    """An algorithm whose workers repeat the recorded calls in their order, and report the mean time of each call."""

    synchronous: ClassVar[bool] = True
    compared_with: ClassVar[Baseline] = "nothing"

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        for calls in recorded():
            with torch.no_grad():
                times_s = [[call.timed() for call in calls.values()] for _ in range(UNTIMED + TIMED)]
            means_s = np.mean(times_s[UNTIMED:], axis=0)  # (repetitions, calls) -> (calls,)
            for case, mean_s in zip(calls, means_s.tolist(), strict=True):
                worker.measure(f"{case} on {worker.rank}", mean_s)


def seconds(passes: Sequence[Pass], num_workers: int = 2) -> dict[str, float]:
    """Return the mean seconds of each call, on the slowest of some workers that compute at the same time.

    Each worker needs a core of its own. Two workers on one core would double all times.
    """
    algorithm = Repeating(learning_rate=1.0, batch_size=1)  # it does not train, so it ignores these and the problem
    metrics = twins.measured(twins.real(num_workers), algorithm, twins.small_network(hidden_layers=0, units=1))
    cases = [case for calls in passes for case in calls]
    times_by_worker = []
    for rank in range(num_workers):
        times_by_worker.append({case: metrics[f"{case} on {rank}_mean"] for case in cases})
    return max(times_by_worker, key=lambda times: sum(times.values()))


def _list_passes() -> Iterator[Callable[[], None]]:
    for layer, inputs in _make_layers():
        yield partial(_run_layer, layer, inputs, torch.arange(len(inputs)), torch.zeros(len(inputs), dtype=torch.int64))
    for length in VECTORS:
        yield partial(_run_arithmetic, torch.randn(length), torch.randn(length))
    for outer, inner, length in SLICES:
        part = torch.randn(outer, inner, 2 * length)[..., :length]
        yield partial(_run_on_slices, part, torch.randn(outer, 1, length))


def _run_layer(layer: nn.Module, inputs: torch.Tensor, samples: torch.Tensor, classes: torch.Tensor) -> None:
    """Run the operators of a training step: gather a batch, and do the forward pass, the loss and the backward pass."""
    cross_entropy(layer(inputs[samples]).flatten(1), classes).backward()


def _run_arithmetic(weights: torch.Tensor, gradient: torch.Tensor) -> None:
    """Run typical operations on flat models: optimizer steps, copies, compression and random numbers."""
    change = (weights - gradient).add_(gradient, alpha=0.5).mul_(1.0).div_(1.0)
    torch.cat([weights.clone().copy_(gradient).zero_(), gradient.sign()])
    change.abs().topk(len(change) // 20, sorted=False)
    torch.multinomial(torch.ones(4), 1)
    torch.randn(weights.shape)
    torch.rand(weights.shape).normal_().uniform_().bernoulli_()


def _run_on_slices(part: torch.Tensor, broadcast: torch.Tensor) -> None:
    """Compute with a tensor whose rows are not contiguous."""
    torch.cat([part * broadcast, part + broadcast, part.contiguous()], dim=-1)


def _make_layers() -> Iterator[tuple[nn.Module, torch.Tensor]]:
    """Yield typical layers, each with its input."""
    for samples, width in DENSE:
        activations = (nn.ReLU(), nn.GELU(), nn.SiLU(), nn.Tanh(), nn.Sigmoid())
        layers = nn.LayerNorm(width), nn.Linear(width, width), *activations, nn.RMSNorm(width)
        yield nn.Sequential(nn.Embedding(samples, width), *layers), torch.arange(samples)
    for samples, channels, side in IMAGES:
        first, second = (nn.Conv2d(channels, channels, 3, padding=1) for _ in range(2))
        model = nn.Sequential(first, nn.GroupNorm(4, channels), nn.MaxPool2d(2), second)
        yield model, torch.randn(samples, channels, side, side)
    for samples, channels, positions in SIGNALS:
        model = nn.Sequential(nn.Conv1d(channels, channels, 3, padding=1), nn.GroupNorm(4, channels), _Maximum())
        yield model, torch.randn(samples, channels, positions)
    for samples, positions, features in SEQUENCES:
        yield _Attention(HEADS * features), torch.randn(samples, positions, HEADS * features)


class _Maximum(nn.Module):
    """Global max pooling."""

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        """Map shape (batch, channels, positions) to (batch, channels)."""
        return inputs.max(dim=-1).values


class _Attention(nn.Module):
    """Causal attention."""

    def __init__(self, width: int) -> None:
        super().__init__()
        self._all = nn.Linear(width, 3 * width, bias=False)

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        """Map shape (batch, positions, width) to the same shape."""
        projected = self._all(inputs).unflatten(-1, (3, HEADS, -1))  # (batch, positions, 3, heads, features)
        queries, keys, values = projected.permute(2, 0, 3, 1, 4)  # each (batch, heads, positions, features)
        return scaled_dot_product_attention(queries, keys, values, is_causal=True).transpose(1, 2).flatten(2)
