"""Finds the narrowest format in which a pass computes, so that dry runs can tell its rounding from a fault.

The dtypes of parameters and results do not show it. A float32 model may enter `torch.autocast` in its `forward`, or
cast for one layer, and a GPU computes float32 convolutions in TF32.
"""

import re
from functools import cache
from typing import Any

import torch
from torch import Tensor

from harness.environment.dispatch_mode import DispatchMode
from harness.environment.torch_private import tree_leaves

_FORMATS = {"tf32": torch.float16, "bf16": torch.bfloat16}  # the dtypes with as many digits as an `fp32_precision`
_CPU_FEATURES = {"tf32": ("amx_fp16",), "bf16": ("amx_bf16", "avx512_bf16", "bf16")}  # without one, a CPU ignores it
_PRODUCTS = {"conv": "convolution", "rnn": "rnn|lstm", "matmul": "mm$|attention"}  # patterns of operators, by switch


class Rounding(DispatchMode):
    """Watches passes, and notes the formats of the operators whose rounding may differ between splits of a batch.

    These are the matrix products, and the operators on a tensor with a gradient. So data that are only stored in 16
    bits do not count.

    Attributes:
        epsilon: the machine epsilon of the narrowest of these formats so far; 0 before the first.
    """

    supports_higher_order_operators = True
    epsilon = 0.0

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        result = func(*args, **(kwargs or {}))
        first = result[0] if isinstance(result, tuple | list) and result else result
        if not (isinstance(first, Tensor) and first.is_floating_point()):
            return result
        product = _classify_product(getattr(func, "__name__", ""))
        epsilon = _get_epsilon(_find_product_format(product, first) if product else first.dtype)
        if epsilon > self.epsilon and (
            product or any(getattr(arg, "requires_grad", False) for arg in tree_leaves(args))
        ):
            self.epsilon = epsilon
        return result


@cache
def _classify_product(operator: str) -> str | None:
    """Return the name of torch's switch for an operator that multiplies matrices; None for any other operator."""
    name = operator.partition(".")[0]
    return next((switch for switch, pattern in _PRODUCTS.items() if re.search(pattern, name)), None)


def _find_product_format(product: str, result: Tensor) -> torch.dtype:
    """Return a dtype with the digits to which a matrix product has rounded its factors."""
    if result.dtype != torch.float32:
        return result.dtype
    backends: Any = torch.backends
    if result.is_cuda:
        precision = getattr(backends.cuda if product == "matmul" else backends.cudnn, product).fp32_precision
        return _FORMATS.get(precision, torch.float32)
    precision = getattr(backends.mkldnn, product).fp32_precision
    has_feature = any(torch.cpu.get_capabilities().get(feature) for feature in _CPU_FEATURES.get(precision, ()))
    return _FORMATS[precision] if has_feature else torch.float32


@cache
def _get_epsilon(dtype: torch.dtype) -> float:
    return torch.finfo(dtype).eps if dtype.itemsize > 1 else 0.25  # torch has no `finfo` for some narrower formats
