"""Ends fused kernels where tapes begin and end, whether or not work is replayed, so that both give the same times.

Nothing is fused across the ends of a pass or of a block, as when torchtitan compiles each block by itself, nor across
the point at which a parameter's gradient is complete.

The thread's meter (costs/gpu_meter.py) does the fusing. It also lets a matmul add its result to a gradient without a
further kernel. For that it lists the last matmuls of a backward pass in `_matmuls`, as (result's storage, seconds).
"""

from collections.abc import Callable, Sequence
from typing import Any

import torch

from hardware.simulated.costs.counts.operands import tensors
from hardware.simulated.costs.gpu.cuda_operators import REPLACEMENTS
from hardware.simulated.costs.gpu_meter import end_kernel
from hardware.simulated.prediction.replay.tensors import storage_key


def end_before(*things: Any) -> None:
    """End the kernel that is being fused. It writes the tensors in `things`, also those in lists, to memory."""
    if is_fusing():
        end_kernel(*tensors(things).values())


def is_fusing() -> bool:
    """Return whether the calling thread's device fuses operators."""
    return REPLACEMENTS.thread.meter.is_fusing


def between_ends(forward: Callable[[], Any], inputs: Any, parameters: Sequence[Any]) -> Any:
    """Run the forward pass of a block, with kernel ends in the places where its tapes would end."""
    output = forward()
    if is_fusing():
        end_before(output)
        for tensor in (inputs, output):  # the block's backward pass lies between the gradients of these two
            if isinstance(tensor, torch.Tensor) and tensor.grad_fn is not None:
                tensor.register_hook(end_before)
        for parameter in parameters:  # their hooks outlive the pass, so they are registered only once
            if parameter.is_leaf and end_before not in (parameter._backward_hooks or {}).values():
                parameter.register_hook(end_before)
                parameter.register_post_accumulate_grad_hook(end_after)
    return output


def end_after(_: torch.Tensor) -> None:
    """End the kernel that has added to a parameter's gradient."""
    end_before()


def matmul_s(gradient: torch.Tensor) -> float | None:
    """Return the seconds of the matmul that has just computed a gradient and may add it up itself; else None."""
    return dict(REPLACEMENTS.thread.meter._matmuls).get(storage_key(gradient))


def comes_from_matmul(gradient: torch.Tensor, seconds: float | None) -> torch.Tensor:
    """Return the gradient, after telling the meter that a matmul of `seconds` has computed it, as in the recording."""
    matmuls = REPLACEMENTS.thread.meter._matmuls
    matmuls.clear()
    if seconds is not None:
        matmuls.append((storage_key(gradient), seconds))
    return gradient
