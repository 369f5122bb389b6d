"""Attention by all-to-all (DeepSpeed-Ulysses: Jacobs et al., arXiv:2309.14509, section 3.1).

    query, key, value   all heads of some positions -> some heads of all positions        three all-to-alls
    output              <- attention, as on one device
    output              some heads of all positions -> all heads of some positions        one all-to-all

Key and value heads are repeated first if their number is not divisible by the number of ranks. No communication
overlaps computation.
"""

from math import lcm
from typing import Any, override

import torch
import torch.distributed as dist
from torch import Tensor

from algorithms.parts.context.attention import AttentionCall

_HEADS = 1  # dimensions of (batch, heads, positions, head size)
_POSITIONS = 2


def all_to_all_attention(group: dist.ProcessGroup, call: AttentionCall) -> Tensor:
    """Compute the attention of this rank's queries, which are one chunk, to the keys of all ranks."""
    call = call.prepared()
    size = group.size()
    inputs = call.query, call.key, call.value
    query, key, value = (_SwapSplit.apply(_repeat_heads(tensor, size), group, _HEADS, _POSITIONS) for tensor in inputs)
    mask = call.attn_mask
    if mask is not None and mask.shape[_HEADS] > 1:  # each head has its own mask
        mask = mask.chunk(size, _HEADS)[group.rank()]
    output = call._replace(query=query, key=key, value=value, attn_mask=mask, enable_gqa=True).run()
    return _SwapSplit.apply(output, group, _POSITIONS, _HEADS)


def _repeat_heads(tensor: Tensor, size: int) -> Tensor:
    """Repeat each head as often as it takes for `size` ranks to divide the heads equally."""
    repeats = lcm(tensor.shape[_HEADS], size) // tensor.shape[_HEADS]
    return tensor.repeat_interleave(repeats, _HEADS) if repeats > 1 else tensor


def _exchange(tensor: Tensor, group: dist.ProcessGroup, cut: int, joined: int) -> Tensor:
    """Run an all-to-all that splits a tensor along dimension `cut`, and concatenates the parts along `joined`.

    In memory the result has positions before heads, like the inputs and outputs of a linear layer.
    """
    by_position = tensor.transpose(_HEADS, _POSITIONS)  # (batch, positions, heads, head size)
    after_transpose = {_HEADS: _POSITIONS, _POSITIONS: _HEADS}
    cut = after_transpose[cut]
    joined = after_transpose[joined]
    sent = by_position.unflatten(cut, (group.size(), -1)).movedim(cut, 0).contiguous()  # (ranks, *the shape of a part)
    received = torch.empty_like(sent)
    dist.all_to_all_single(received, sent, group=group)
    concatenated = received.movedim(0, joined).flatten(joined, joined + 1)  # merges the ranks into dimension `joined`
    return concatenated.transpose(_HEADS, _POSITIONS)


class _SwapSplit(torch.autograd.Function):
    @staticmethod
    @override
    def forward(ctx: Any, tensor: Tensor, group: dist.ProcessGroup, cut: int, joined: int) -> Tensor:
        ctx.back = group, joined, cut  # the backward pass is the same exchange with the two dimensions swapped
        # Autograd forbids in-place writes to a view that a custom function returns. `detach` hides that this is one.
        return _exchange(tensor, group, cut, joined).detach()

    @staticmethod
    @override
    def backward(ctx: Any, gradient: Tensor) -> tuple[Tensor, None, None, None]:
        return _exchange(gradient, *ctx.back), None, None, None
