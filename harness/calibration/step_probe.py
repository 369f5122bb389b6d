"""A tiny training step (the probe), which `loops.py` times between its benchmarks to follow the machine's speed."""

from collections.abc import Callable
from functools import cache

import torch
from torch.nn.functional import cross_entropy, linear


@cache
def prepare_step_probe() -> Callable[[], object]:
    """Return a function that computes the gradient of a small network, without drawing random numbers."""
    shapes = ((48, 64), (10, 48))
    first, second = (torch.full(shape, 0.01, dtype=torch.float32, requires_grad=True) for shape in shapes)
    inputs = torch.ones(16, 64, dtype=torch.float32)
    labels = torch.zeros(16, dtype=torch.int64)

    @torch.enable_grad()
    def step() -> None:
        cross_entropy(linear(linear(inputs, first).relu(), second), labels).backward()

    return step
