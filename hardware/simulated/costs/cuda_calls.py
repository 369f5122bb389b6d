"""Translates single operators of a real GPU into those that the same program calls on a CPU."""

from typing import Any

import torch

_aten = torch.ops.aten
_BATCH_NORM = _aten.cudnn_batch_norm.default
_BATCH_NORM_BACKWARD = _aten.cudnn_batch_norm_backward.default
_CONVERT = _aten._to_copy.default
_PINNING = (_aten._pin_memory.default, _aten.is_pinned.default)


def translate_call(operator: Any, inputs: tuple, output: Any) -> tuple[Any, tuple, Any]:
    """Return the operator, the inputs and the output of the CPU's call. Most calls are returned as they are."""
    if operator is _BATCH_NORM:
        return _aten.native_batch_norm.default, inputs, output[:3]  # the fourth result is cuDNN's workspace
    if operator is _BATCH_NORM_BACKWARD:
        images, gradient, *statistics, eps, _ = inputs
        is_training = True  # autograd calls the CPU's operator itself for a BatchNorm in eval mode
        arguments = gradient, images, *statistics, is_training, eps, [True, True, True]
        return _aten.native_batch_norm_backward.default, arguments, output
    return operator, inputs, output


def is_transfer(operator: Any, inputs: tuple, output: Any) -> bool:
    """Return whether a call only brings values to the GPU or back, which a run on the CPU has no need to do."""
    if operator is _CONVERT:
        return bool(inputs[0].is_cuda != output.is_cuda and inputs[0].dtype == output.dtype)
    return operator in _PINNING
