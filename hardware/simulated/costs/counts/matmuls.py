"""The sizes of matmuls and of fused attention, whichever of torch's operators computes them."""

from collections.abc import Mapping
from functools import cache
from math import prod
from typing import Any, NamedTuple

_FIRST_MATRIX = dict.fromkeys(("mm", "bmm", "_scaled_mm", "_grouped_mm", "_scaled_grouped_mm"), 0)
_FIRST_MATRIX |= dict.fromkeys(("scaled_mm", "scaled_grouped_mm"), 0)  # those of algorithms/parts/float8
_FIRST_MATRIX |= dict.fromkeys(("addmm", "addmm_", "baddbmm", "baddbmm_", "_addmm_activation"), 1)
_POSITIONS_FIRST = ("_flash_attention_", "_efficient_attention_")  # their tensors have positions before heads


class Matmul(NamedTuple):
    """A batch of matmuls, each of an m x k and a k x n matrix."""

    batch: int
    m: float
    k: float
    n: float

    @property
    def flops(self) -> float:
        """The floating-point operations of all matmuls."""
        return 2.0 * self.batch * self.m * self.k * self.n


class AttentionPass(NamedTuple):
    """One pass of fused attention.

    Args:
        heads: the heads of queries, over all samples.
        queries, keys: the positions of a sample.
        visible: the keys that a query attends to, on average. Keys that a mask tensor hides count, as they are read.
        key_size, value_size: the length of a head's vectors.
    """

    heads: int
    queries: float
    keys: float
    visible: float
    key_size: int
    value_size: int
    is_backward: bool

    @property
    def flops(self) -> float:
        """The floating-point operations of its matmuls: two forward, and five backward, where scores are recomputed."""
        width = 3 * self.key_size + 2 * self.value_size if self.is_backward else self.key_size + self.value_size
        return 2.0 * self.heads * self.queries * self.visible * width


def first_matrix(name: str) -> int | None:
    """Return the position of the left matrix among the arguments of a matmul; None for other operators."""
    return _FIRST_MATRIX.get(name)


@cache
def is_attention(name: str) -> bool:
    """Return whether an operator is a pass of fused attention."""
    return name.startswith(("_scaled_dot_product_", *_POSITIONS_FIRST)) and "math" not in name


def matmul_of(name: str, inputs: tuple) -> Matmul:
    """Return the sizes of a matmul. The groups of a grouped one are taken to be equally large."""
    position = _FIRST_MATRIX[name]
    left, right = inputs[position : position + 2]
    m, k = left.shape[-2:]
    n = right.shape[-1]
    if "grouped" not in name or left.dim() == right.dim() == 3:
        return Matmul(prod(left.shape[:-2]), m, k, n)
    if right.dim() == 3:  # each group has its own right matrix, and a share of the left one's rows
        return Matmul(len(right), m / len(right), k, n)
    if left.dim() == 3:  # each group has its own left matrix, and a share of the right one's columns
        return Matmul(len(left), m, k, n / len(left))
    offsets = inputs[2 if name == "_grouped_mm" else 4]  # one for each group; scaled matmuls take two scales first
    return Matmul(len(offsets), m, k / len(offsets), n)  # each group has a share of the inner dimension


def list_trilinear_sizes(inputs: tuple) -> list[int]:
    """Return the size of each dimension over which `_trilinear`, the operator of `nn.Bilinear`, multiplies."""
    operands, missing_dims = inputs[:3], inputs[3:6]  # three tensors, and for each the dimensions that it lacks
    sizes = [1] * (operands[0].dim() + len(missing_dims[0]))
    for operand, missing in zip(operands, missing_dims, strict=True):
        present = [dimension for dimension in range(len(sizes)) if dimension not in missing]
        for dimension, size in zip(present, operand.shape, strict=True):
            sizes[dimension] = size
    return sizes


def attention_of(operator: Any, inputs: tuple, options: Mapping[str, Any]) -> AttentionPass:
    """Return the sizes of fused attention. Sequences that are packed into one sample are taken to be equally long."""
    name = operator.overloadpacket.__name__
    arguments = dict(zip(list_argument_names(operator), inputs, strict=False), **options)
    query = arguments["query"]
    key = arguments["key"]
    value = arguments["value"]
    position_dim = -3 if name.startswith(_POSITIONS_FIRST) else -2
    bounds = arguments.get("cum_seq_q", arguments.get("cu_seqlens_q")) if name.startswith(_POSITIONS_FIRST) else None
    num_packed = 1 if bounds is None else max(1, len(bounds) - 1)  # n packed sequences have n + 1 bounds
    queries = query.shape[position_dim] / num_packed
    keys = key.shape[position_dim] / num_packed
    heads = num_packed * prod(query.shape[:-1]) // max(1, query.shape[position_dim])  # sequences * heads of each
    visible = keys / 2 if arguments.get("is_causal") or arguments.get("custom_mask_type") else keys  # both mean causal
    window = arguments.get("window_size_left") or arguments.get("window_size") or 0  # of sliding-window attention
    if window > 0:
        visible = min(visible, window + max(0, arguments.get("window_size_right") or 0))
    return AttentionPass(heads, queries, keys, visible, query.shape[-1], value.shape[-1], name.endswith("backward"))


@cache
def list_argument_names(operator: Any) -> list[str]:
    """Return the names of an operator's arguments in torch's schema."""
    return [argument.name for argument in operator._schema.arguments]
