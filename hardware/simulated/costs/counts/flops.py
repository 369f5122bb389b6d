"""Floating-point operations of torch operators: by their sizes, by torch's counter, or by formulas for linear algebra.

(Golub, Van Loan, Matrix Computations, 4th edition, 2013: sections 3.1, 3.2, 4.2, 5.2, 8.3 and figure 8.6.1.) The
formulas are leading terms for m x n matrices, `batch` matrices at once.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from math import prod
from typing import Any

import torch
from torch.utils.flop_counter import flop_registry

from hardware.simulated.costs.counts.convolutions import list_passes
from hardware.simulated.costs.counts.matmuls import (
    attention_of,
    first_matrix,
    is_attention,
    list_trilinear_sizes,
    matmul_of,
)
from hardware.simulated.costs.counts.operands import shapes


def counted(operator: Any) -> Any:
    """Return the operator without its overload if it is a matmul, a convolution or attention; else None."""
    packet = operator.overloadpacket
    is_known = packet in flop_registry or first_matrix(packet.__name__) is not None or is_attention(packet.__name__)
    return packet if is_known else None


def product_flops(product: Any, operator: Any, inputs: tuple, options: Mapping[str, Any], output: Any) -> float:
    """Return the flops of a call; causal attention has half of them, since it skips what is masked.

    `product` is what `counted` returns for the operator.
    """
    if first_matrix(product.__name__) is not None:
        return matmul_of(product.__name__, inputs).flops
    if is_attention(product.__name__):
        return attention_of(operator, inputs, options).flops
    if product.__name__ in ("convolution", "convolution_backward"):  # torch's formula for the latter ignores groups
        return sum(convolution.flops for convolution in list_passes(product.__name__, inputs, output))
    return _count_by_shapes(product, shapes(inputs), tuple(options), *shapes((*options.values(), output)))


def count_other_flops(name: str, inputs: tuple, operands: Iterable[torch.Tensor]) -> float:
    """Return the flops of an operator that is not `counted`: by its formula, or one for each element."""
    if name in LAYERS:
        return LAYERS[name](inputs)
    if name in LINEAR_ALGEBRA:
        return LINEAR_ALGEBRA[name](*[argument.shape for argument in inputs if isinstance(argument, torch.Tensor)])
    return max([tensor.numel() for tensor in operands])


@lru_cache(4096)
def _count_by_shapes(product: Any, inputs: tuple, options: tuple[str, ...], *values: Any) -> float:
    """Apply torch's formula to the shapes of a call's inputs, options and, last, output."""
    return flop_registry[product](*inputs, **dict(zip(options, values, strict=False)), out_val=values[-1])


def allows_tf32(product: Any) -> bool:
    """Return whether a float32 matmul may be computed in tf32, by torch's switches for CUDA, old or new."""
    switches: Any = torch.backends.cudnn.conv if "convolution" in product.__name__ else torch.backends.cuda.matmul  # type: ignore[attr-defined]
    return switches.fp32_precision == "tf32"


def _count_per_matrix(flops: Callable[[int, int], float]) -> Callable[..., float]:
    """Return a function that applies a formula for one m x n matrix to all matrices in a call's first argument."""

    def count(matrix: Sequence[int], *others: Sequence[int]) -> float:
        return prod(matrix[:-2]) * flops(*matrix[-2:])

    return count


def _count_solve(matrix: Sequence[int], right: Sequence[int]) -> float:
    n = matrix[-1]
    columns = right[-1] if len(right) >= len(matrix) else 1
    return prod(matrix[:-2]) * (2 * n**3 / 3 + 2 * n**2 * columns)


def _count_triangular_solve(matrix: Sequence[int], right: Sequence[int]) -> float:
    return prod(right[:-2]) * matrix[-1] ** 2 * right[-1]


def _count_qr(m: int, n: int) -> float:
    """Return the flops of R by Householder, and as many again for a thin Q."""
    rows = max(m, n)
    columns = min(m, n)
    return 4 * (rows * columns**2 - columns**3 / 3)


def _count_svd(m: int, n: int) -> float:
    """Return the flops of singular values and thin vectors, by Golub-Reinsch."""
    rows = max(m, n)
    columns = min(m, n)
    return 14 * rows * columns**2 + 8 * columns**3


def _count_lstm(inputs: tuple) -> float:
    """Return the flops of one layer and direction of an LSTM, which multiplies each position by both its matrices."""
    sequences, input_weights, hidden_weights = inputs[:3]
    return 2 * prod(sequences.shape[:-1]) * (input_weights.numel() + hidden_weights.numel())


LAYERS: dict[str, Callable[[tuple], float]] = {  # operators that have matmuls inside, as functions of their arguments
    "_euclidean_dist": lambda inputs: 2 * inputs[0].numel() * inputs[1].size(-2),
    "_trilinear": lambda inputs: 2 * prod(list_trilinear_sizes(inputs)),
    "mkldnn_rnn_layer": _count_lstm,
    "mkldnn_rnn_layer_backward": lambda inputs: 2 * _count_lstm(inputs),
}
LINEAR_ALGEBRA: dict[str, Callable[..., float]] = {  # the flops as functions of the shapes of the tensor arguments
    "_linalg_eigh": _count_per_matrix(lambda m, n: 9 * n**3),
    "_linalg_solve_ex": _count_solve,
    "_linalg_svd": _count_per_matrix(_count_svd),
    "cholesky": _count_per_matrix(lambda m, n: n**3 / 3),
    "linalg_cholesky_ex": _count_per_matrix(lambda m, n: n**3 / 3),
    "linalg_inv_ex": _count_per_matrix(lambda m, n: 2 * n**3),
    "linalg_lu_factor_ex": _count_per_matrix(lambda m, n: 2 * n**3 / 3),
    "linalg_qr": _count_per_matrix(_count_qr),
    "linalg_solve_triangular": _count_triangular_solve,
}
