"""Operators that torch has for CUDA alone, computed by formulas from other operators.

A script sees each as one operator, which has one price. Its intermediate results take none of the GPU's memory.
"""

import ctypes
import warnings
from collections.abc import Callable
from typing import Any

import torch

from hardware.launcher.simulated.cuda.kernels import attention, flash, flex, others
from hardware.launcher.simulated.cuda.kernels.cells import gru_cell, gru_cell_backward, lstm_cell, lstm_cell_backward
from hardware.launcher.simulated.cuda.kernels.norms import (
    batch_norm_apply,
    batch_norm_backward,
    batch_norm_backward_reduce,
    batch_norm_gather_stats,
    batch_norm_stats,
    rms_norm,
    rms_norm_backward,
)

_KERNELS: dict[str, Callable[..., Any]] = {
    "batch_norm_stats": batch_norm_stats,
    "batch_norm_gather_stats_with_counts": batch_norm_gather_stats,
    "batch_norm_elemt": batch_norm_apply,
    "batch_norm_backward_reduce": batch_norm_backward_reduce,
    "batch_norm_backward_elemt": batch_norm_backward,
    "_fused_rms_norm": rms_norm,
    "_fused_rms_norm_backward": rms_norm_backward,
    "_thnn_fused_lstm_cell": lstm_cell,
    "_thnn_fused_lstm_cell_backward_impl": lstm_cell_backward,
    "_thnn_fused_gru_cell": gru_cell,
    "_thnn_fused_gru_cell_backward": gru_cell_backward,
    **attention.KERNELS,
    **others.KERNELS,
}
_kept = list[torch.library.Library]()  # kernels stay registered while this object lives


def register(native: ctypes.CDLL) -> None:
    """Register the kernels for CUDA's dispatch key."""
    aten = torch.library.Library("aten", "IMPL")
    twinclock = torch.library.Library("twinclock", "IMPL")
    with warnings.catch_warnings(action="ignore"):  # about kernels that are replaced
        for library, kernels in ((aten, _KERNELS), (twinclock, flex.KERNELS | flash.KERNELS)):
            for name, kernel in kernels.items():
                library.impl(name, _fuse(kernel, native), "CUDA")
    _kept.extend((aten, twinclock))


def _fuse(kernel: Callable[..., Any], native: ctypes.CDLL) -> Callable[..., Any]:
    """Wrap a kernel so that only its results count as the GPU's memory: it runs uncounted, and they are then copied."""

    def call(*arguments: Any, **options: Any) -> Any:
        native.twinclock_fuse(1)
        try:
            results = kernel(*arguments, **options)
        finally:
            native.twinclock_fuse(-1)
        return results if "out" in options else _clone_results(results)

    return call


def _clone_results(results: Any) -> Any:
    if isinstance(results, tuple | list):
        return type(results)(map(_clone_results, results))
    return results.clone() if isinstance(results, torch.Tensor) else results
