"""The matmul of two scaled float8 matrices, as one operator on every device.

Torch's `_scaled_mm` computes the matmul on GPUs that have a kernel for the scales. Anywhere else the operands are
multiplied by their scales and then with each other in float32, which rounds in the same way. Simulated GPUs charge the
operator as one float8 matmul, and activation checkpointing treats it as a matmul.
"""

import torch
from torch import Tensor

from algorithms.parts.float8.recipes import MULTIPLE, Cast

_ARGUMENTS = "Tensor left, Tensor right, Tensor left_scale, Tensor right_scale"
_LIBRARY = torch.library.Library("twinclock", "FRAGMENT")
_LIBRARY.define(f"scaled_mm({_ARGUMENTS}, int block, ScalarType dtype) -> Tensor")
_LIBRARY.define(f"scaled_grouped_mm({_ARGUMENTS}, Tensor ends, int block, ScalarType dtype) -> Tensor")
SCALED_MM = torch.ops.twinclock.scaled_mm.default
_GROUPED = torch.ops.twinclock.scaled_grouped_mm.default


def multiply_scaled(left: Cast, right: Cast, block: int, dtype: torch.dtype, ends: Tensor | None = None) -> Tensor:
    """Return `left` times the transpose of `right`.

    Args:
        block: the number of elements of a row that share a scale; 0 for the whole row.
        ends: for a grouped matmul, where each group ends: among the rows of `left` if `right` is a stack of matrices,
            else among the columns of both.
    """
    operands = left.data, right.data.mT, left.scale, right.scale.mT
    return SCALED_MM(*operands, block, dtype) if ends is None else _GROUPED(*operands, ends, block, dtype)


def _dequantize(data: Tensor, scale: Tensor, block: int, dtype: torch.dtype) -> Tensor:
    """Return the dequantized values of a cast, in at least float32."""
    wide = torch.promote_types(dtype, torch.float32)
    scale = scale.float().to(wide)
    for dim in (-2, -1):
        if scale.shape[dim] not in (1, data.shape[dim]):  # each scale covers a block along this dimension
            scale = scale.repeat_interleave(block, dim).narrow(dim, 0, data.shape[dim])
    return data.to(wide) * scale


def emulate_scaled_mm(
    left: Tensor, right: Tensor, left_scale: Tensor, right_scale: Tensor, block: int, dtype: torch.dtype
) -> Tensor:
    """Return the result of `scaled_mm` without a float8 kernel."""
    with torch.autocast(left.device.type, enabled=False):
        return (_dequantize(left, left_scale, block, dtype) @ _dequantize(right, right_scale, block, dtype)).to(dtype)


def by_kernel(
    left: Tensor, right: Tensor, left_scale: Tensor, right_scale: Tensor, block: int, dtype: torch.dtype
) -> Tensor:
    """Compute `scaled_mm` with torch's kernel, which supports tensorwise and rowwise scales."""
    is_tensorwise = left_scale.numel() == right_scale.numel() == 1
    scales = [scale.reshape(()) if is_tensorwise else scale.contiguous() for scale in (left_scale, right_scale)]
    return torch.ops.aten._scaled_mm(left, right, *scales, out_dtype=dtype)


def _multiply_on_cuda(
    left: Tensor, right: Tensor, left_scale: Tensor, right_scale: Tensor, block: int, dtype: torch.dtype
) -> Tensor:
    is_tensorwise = left_scale.numel() == right_scale.numel() == 1
    capability = torch.cuda.get_device_capability(left.device)
    has_kernel = capability >= ((8, 9) if is_tensorwise else (9, 0)) and not block
    has_kernel &= dtype == torch.bfloat16 or (is_tensorwise and dtype != torch.float64)
    has_kernel &= min(*left.shape, *right.shape) > 1 and not any(size % MULTIPLE for size in right.shape)
    return (by_kernel if has_kernel else emulate_scaled_mm)(left, right, left_scale, right_scale, block, dtype)


def _emulate_grouped_mm(
    left: Tensor, right: Tensor, left_scale: Tensor, right_scale: Tensor, ends: Tensor, block: int, dtype: torch.dtype
) -> Tensor:
    left = _dequantize(left, left_scale, block, dtype)
    right = _dequantize(right, right_scale, block, dtype)
    cuts = ends[:-1].tolist()
    with torch.autocast(left.device.type, enabled=False):
        if right.dim() == 3:  # each group of rows of `left` has its own matrix; otherwise the groups cut the sum
            return torch.cat([a @ b for a, b in zip(left.tensor_split(cuts), right, strict=True)]).to(dtype)
        groups = zip(left.tensor_split(cuts, 1), right.tensor_split(cuts), strict=True)
        return torch.stack([a @ b for a, b in groups]).to(dtype)


def _allocate_result(left: Tensor, right: Tensor, _: Tensor, __: Tensor, block: int, dtype: torch.dtype) -> Tensor:
    return left.new_empty((len(left), right.shape[-1]), dtype=dtype)


def _allocate_grouped_result(
    left: Tensor, right: Tensor, _: Tensor, __: Tensor, ends: Tensor, block: int, dtype: torch.dtype
) -> Tensor:
    groups = ends.shape[:1] if right.dim() == 2 else ()  # groups of columns give one matrix each
    return left.new_empty((*groups, len(left), right.shape[-1]), dtype=dtype)


_LIBRARY.impl("scaled_mm", emulate_scaled_mm, "CPU")
_LIBRARY.impl("scaled_mm", _multiply_on_cuda, "CUDA")
_LIBRARY.impl("scaled_mm", _allocate_result, "Meta")
_LIBRARY.impl("scaled_grouped_mm", _emulate_grouped_mm, "CPU")
_LIBRARY.impl("scaled_grouped_mm", _emulate_grouped_mm, "CUDA")
_LIBRARY.impl("scaled_grouped_mm", _allocate_grouped_result, "Meta")
