"""The dtype of a shared model: float, or fewer bits to which kernels round (`harness.kernels.numbers`)."""

from typing import Literal

import torch

Precision = Literal["full", "bfloat16", "int8"]


def encode(weights: torch.Tensor, precision: str, quantum: float) -> torch.Tensor:
    """Return weights as kernels store them: a bfloat16 as int16, or a number of quanta in [-127, 127] as int8.

    >>> encode(torch.tensor([0.5, -9.0]), "int8", quantum=0.25)
    tensor([  2, -36], dtype=torch.int8)
    """
    if precision == "bfloat16":
        return weights.to(torch.bfloat16).view(torch.int16)
    if precision == "int8":
        return (weights / quantum).round().clamp(-127, 127).to(torch.int8)
    return weights


def decode(weights: torch.Tensor, precision: str, quantum: float) -> torch.Tensor:
    """Return stored weights as floats: the inverse of `encode`.

    >>> decode(torch.tensor([2, -36], dtype=torch.int8), "int8", quantum=0.25)
    tensor([ 0.5000, -9.0000])
    """
    if precision == "bfloat16":
        return weights.view(torch.bfloat16).float()
    if precision == "int8":
        return weights * quantum
    return weights
