"""Distinguishes operators with their own cost model from those that are timed as one pass over their tensors."""

import re
from functools import cache
from typing import Any

import torch

from hardware.simulated.costs.counts.flops import LAYERS, LINEAR_ALGEBRA, counted
from hardware.simulated.torch_tools.operators import ALLOCATE, LIKE, MOVE, NEW, OVERWRITE, PICK
from harness.kernels.minibatch import is_pass

_LISTED = {*LAYERS, *LINEAR_ALGEBRA, *ALLOCATE, *LIKE, *MOVE, *NEW, *OVERWRITE, *PICK}  # `counts/` has rules for these
_ONE_PASS = re.compile(  # names of kernels that really go over their tensors about once, so their bytes set their time
    r"_?(foreach|fused|amp|thnn_fused|assert|local_scalar|efficientzero|chunk_cat|resize|set_|is_|pin_memory|has_).*"
    r"|promote_types|result_type|can_cast"
    r"|.*(softmax|_norm|_loss|dropout|_pad\dd|pool\dd|upsample|_copy|_scatter|relu|glu|prelu|sigmoid|tanh|hard).*"
    r"|(arange|linspace|eye|full|ones|zeros|scalar_tensor|rand|randn|randint|normal|bernoulli|fill|equal|nonzero)_?"
    r"|(cumsum|cumprod|tril|triu|_?index_(add|fill|put).*|masked_.*|scatter.*|repeat_interleave|complex|polar|dot)_?"
    r"|(embedding_dense|gelu|silu|elu|mish|threshold|softplus|diagonal|unfold)(_backward)?_?"
    r"|(mv|addmv|floor_divide|binary_cross_entropy.*|_embedding_bag.*|bucketize|searchsorted|bincount|histc)_?"
)
_TAGS = {torch.Tag.pointwise, torch.Tag.reduction, torch.Tag.inplace_view}


@cache
def has_price(operator: Any) -> bool:
    """Return whether the time of an operator follows from a formula for it, or from its bytes.

    >>> [has_price(op.default) for op in (torch.ops.aten.mm, torch.ops.aten._softmax, torch.ops.aten.sort)]
    [True, True, False]
    """
    name = operator.overloadpacket.__name__
    if counted(operator) is not None or operator.namespace in ("c10d", "_c10d_functional", "_dtensor", "fsdp"):
        return True  # a matmul, a convolution or attention, or an operator of torch.distributed
    if operator.namespace != "aten" or "ctc" in name:  # `_ONE_PASS` would mistake the costly CTC for a simple "_loss"
        return is_pass(operator)  # of the remaining ones, only our native passes over minibatches have a price
    # Torch does not tag every overload. So add the tags of all overloads of the out-of-place form: `add` for `add_`.
    out_of_place = getattr(torch.ops.aten, name.removesuffix("_"), operator.overloadpacket)
    tags = set(operator.tags).union(*(getattr(out_of_place, overload).tags for overload in out_of_place.overloads()))
    return name in _LISTED or bool(tags & _TAGS) or _ONE_PASS.fullmatch(name) is not None
