"""Sets torch's global switches for GPU kernels. They affect real GPUs, and the costs of simulated ones."""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import Any

import torch

_tf32_of_blocks: list[bool] = []  # the value of each open block that switches TF32, the innermost last


@contextmanager
def switched(tf32: bool | None, cudnn_benchmark: bool = False) -> Iterator[None]:
    """Run a block with the settings `hardware.tf32` and `hardware.cudnn_benchmark`. The defaults change nothing."""
    backends: Any = torch.backends
    old_benchmark = backends.cudnn.benchmark
    if cudnn_benchmark:
        backends.cudnn.benchmark = True
    try:
        with nullcontext() if tf32 is None else _switch_tf32(tf32):
            yield
    finally:
        if cudnn_benchmark:
            backends.cudnn.benchmark = old_benchmark


@contextmanager
def deterministic_cudnn() -> Iterator[None]:
    """Run a block in which cuDNN takes only algorithms that give the same numbers every time."""
    cudnn: Any = torch.backends.cudnn
    before = cudnn.deterministic
    cudnn.deterministic = True
    try:
        yield
    finally:
        cudnn.deterministic = before


def renew_tf32() -> None:
    """Set the switches of TF32 again as the open block of `switched` has set them, since user code may change them."""
    for allowed in _tf32_of_blocks[-1:]:
        _set_tf32(allowed)


@contextmanager
def _switch_tf32(allowed: bool) -> Iterator[None]:
    """Run a block in which float32 matmuls, convolutions and RNNs may use TF32, or may not."""
    backends: Any = torch.backends
    old_precisions = {switch: switch.fp32_precision for switch in (*_list_gpu_switches(), backends.mkldnn.matmul)}
    _set_tf32(allowed)
    _tf32_of_blocks.append(allowed)
    try:
        yield
    finally:
        _tf32_of_blocks.pop()
        old_level = "high" if old_precisions[backends.cuda.matmul] == "tf32" else "highest"
        torch.set_float32_matmul_precision("medium" if old_precisions[backends.mkldnn.matmul] == "bf16" else old_level)
        backends.cudnn.allow_tf32 = old_precisions[backends.cudnn.conv] == "tf32"
        for switch, precision in old_precisions.items():
            switch.fp32_precision = "none"  # the switch inherits again, if that gives its old value
            if switch.fp32_precision != precision:
                switch.fp32_precision = precision


def _set_tf32(allowed: bool) -> None:
    """Let float32 matmuls, convolutions and RNNs use TF32, or forbid it.

    Each operator's own `fp32_precision` is set, since it would otherwise inherit `torch.backends.fp32_precision`. The
    older switches are set to match, since torch raises an error in code that reads them if they disagree.
    """
    backends: Any = torch.backends
    torch.set_float32_matmul_precision("highest")  # this covers the CPU's matmuls, which `allow_tf32` leaves out
    backends.cuda.matmul.allow_tf32 = backends.cudnn.allow_tf32 = allowed
    for switch in _list_gpu_switches():
        switch.fp32_precision = "tf32" if allowed else "ieee"


def _list_gpu_switches() -> list[Any]:
    backends: Any = torch.backends
    return [backends.cuda.matmul, backends.cudnn.conv, backends.cudnn.rnn]
