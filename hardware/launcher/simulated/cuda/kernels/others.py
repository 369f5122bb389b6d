"""Operators for which CUDA's kernels take more dtypes than the CPU's, and queries that exist only for CUDA."""

from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor


def _add_out_dtype(product: Callable[..., Tensor]) -> Callable[..., Tensor]:
    """Return a matmul whose last argument is its result's dtype: that of the inputs, or float32 if they are 16-bit."""

    def kernel(*arguments: Any, out: Tensor | None = None, **scales: Any) -> Tensor:
        *tensors, dtype = arguments  # the last two tensors are the factors; `scales` are `alpha` and `beta`
        input_dtype = tensors[-1].dtype
        if tensors[-2].dtype != input_dtype:
            raise RuntimeError("input dtypes must be the same")
        if dtype != input_dtype and not (dtype == torch.float32 and input_dtype in (torch.float16, torch.bfloat16)):
            raise RuntimeError("out_dtype must be the same as input dtype or fp32 for fp16/bf16 inputs")
        result = product(*(tensor.to(dtype) for tensor in tensors), **scales)
        return result if out is None else out.resize_(result.shape).copy_(result)

    return kernel


def histogram(values: Tensor, bins: int = 100, low: float = 0, high: float = 0) -> Tensor:
    """Count values in bins of equal width, like `torch.histc`, which takes no integers on the CPU."""
    host = values.cpu() if values.is_floating_point() else values.cpu().double()
    return torch.histc(host, bins, low, high).to(values.device, values.dtype)


KERNELS: dict[str, Callable[..., Any]] = {  # by the name of the aten operator, with its overload
    **{
        f"{name}.{overload}": _add_out_dtype(getattr(torch, name))
        for name in ("mm", "bmm", "addmm", "baddbmm")
        for overload in ("dtype", "dtype_out")
    },
    "histc": histogram,
    "_use_cudnn_ctc_loss": lambda *arguments: False,
    "_use_cudnn_ctc_loss.Tensor": lambda *arguments: False,
    "_use_miopen_ctc_loss": lambda *arguments: False,
    "_use_miopen_ctc_loss.Tensor": lambda *arguments: False,
}
