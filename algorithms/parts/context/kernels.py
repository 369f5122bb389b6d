"""Attention of one chunk of queries to one chunk of keys, with the log-sum-exp by which a ring combines such results.

The backward pass takes the output and the log-sum-exp over all keys (Dao, FlashAttention-2, arXiv:2307.08691, algorithm
2). Torch's public function hides both, so this calls its fused kernels. Cases that no fused kernel supports, such as
dropout on a CPU or float64 on a GPU, are computed from the matrix of scores. `sums` is always the log-sum-exp, and
`call[:3]` is the query, key and value of a `AttentionCall`.
"""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor
from torch.nn.functional import pad

from algorithms.parts.context.attention import AttentionCall
from harness.environment.torch_private import FakeTensor

_aten: Any = torch.ops.aten
_ALIGNED = 32  # the memory-efficient kernel pads its log-sum-exp to a multiple of this many queries


class AttentionKernel(NamedTuple):
    """The forward and backward pass of an attention kernel. Needs one head size, a scale and an additive mask.

    Args:
        forward: returns the output, the log-sum-exp of shape (batch, heads, queries), and tensors for `backward`.
        backward: takes the call, the output's gradient and the results of `forward`. It returns the gradients of query,
            key and value.
    """

    forward: Callable[[AttentionCall], Sequence[Tensor]]
    backward: Callable[..., Sequence[Tensor]]


def kernel_for(call: AttentionCall) -> AttentionKernel:
    """Return the fastest of torch's kernels that supports a call's device, dtype, head size and mask."""
    query = call.query
    head_size = call.query.shape[-1]
    if query.device.type == "cpu" and (not call.dropout_p or isinstance(query, FakeTensor)):
        return AttentionKernel(_run_cpu, _run_cpu_backward)
    if query.is_cuda and head_size % 8 == 0:
        is_recent = torch.cuda.get_device_capability(query.device)[0] >= 8  # Ampere or later
        runs_in_half = is_recent and query.itemsize == 2
        if runs_in_half and head_size <= 192 and call.attn_mask is None:
            return AttentionKernel(_run_flash, _run_flash_backward)
        has_dtype = query.dtype == torch.float32 or runs_in_half
        if has_dtype and (call.attn_mask is None or query.shape[2] % _ALIGNED == 0):
            return AttentionKernel(_run_efficient, _run_efficient_backward)
    return AttentionKernel(_run_formula, _run_formula_backward)


def _run_cpu(call: AttentionCall) -> Sequence[Tensor]:
    return _aten._scaled_dot_product_flash_attention_for_cpu(
        *call[:3], call.dropout_p, call.is_causal, attn_mask=call.attn_mask, scale=call.scale
    )


def _run_cpu_backward(call: AttentionCall, gradient: Tensor, output: Tensor, sums: Tensor) -> Sequence[Tensor]:
    return _aten._scaled_dot_product_flash_attention_for_cpu_backward(
        gradient, *call[:3], output, sums, call.dropout_p, call.is_causal, attn_mask=call.attn_mask, scale=call.scale
    )


def _run_flash(call: AttentionCall) -> Sequence[Tensor]:
    results = _aten._scaled_dot_product_flash_attention(*call[:3], call.dropout_p, call.is_causal, scale=call.scale)
    output, sums = results[:2]
    seeds = results[6:8]  # the random state by which the backward pass repeats dropout; results 2 to 5 are lengths
    return output, sums, *seeds


def _run_flash_backward(
    call: AttentionCall, gradient: Tensor, output: Tensor, sums: Tensor, *seeds: Tensor
) -> Sequence[Tensor]:
    lengths = None, None, call.query.shape[2], call.key.shape[2]  # torch's cum_seq_q, cum_seq_k, max_q and max_k
    arguments = gradient, *call[:3], output, sums.contiguous(), *lengths, call.dropout_p, call.is_causal, *seeds
    return _aten._scaled_dot_product_flash_attention_backward(*arguments, scale=call.scale)


def _run_efficient(call: AttentionCall) -> Sequence[Tensor]:
    arguments = *_expand_to_query_heads(call), True, call.dropout_p, call.is_causal  # True asks for the log-sum-exp
    output, sums, *seeds = _aten._scaled_dot_product_efficient_attention(*arguments, scale=call.scale)
    return output, sums[..., : output.shape[2]], *seeds  # drops the padding, which the backward pass puts back


def _run_efficient_backward(
    call: AttentionCall, gradient: Tensor, output: Tensor, sums: Tensor, *seeds: Tensor
) -> Sequence[Tensor]:
    sums = pad(sums, (0, -sums.shape[2] % _ALIGNED), value=torch.inf).contiguous()
    needs_gradient = [True, True, True, False]  # of the query, key, value and mask
    inputs = _expand_to_query_heads(call)
    arguments = gradient, *inputs, output, sums, *seeds, call.dropout_p, needs_gradient, call.is_causal
    gradients = _aten._scaled_dot_product_efficient_attention_backward(*arguments, scale=call.scale)
    return _sum_head_groups(call, *gradients[:3])


def _run_formula(call: AttentionCall) -> Sequence[Tensor]:
    """Compute attention from the whole matrix of scores. The backward pass reuses the returned dropout mask."""
    scores, _, _, value = _compute_scores(call)
    sums = scores.logsumexp(-1).clamp(min=torch.finfo(scores.dtype).min)  # finite even if a query sees no key
    keep_mask = torch.rand_like(scores) >= call.dropout_p if call.dropout_p else scores.new_ones((), dtype=torch.bool)
    return _apply_dropout((scores - sums[..., None]).exp(), keep_mask, call) @ value, sums, keep_mask


def _run_formula_backward(
    call: AttentionCall, gradient: Tensor, output: Tensor, sums: Tensor, keep_mask: Tensor
) -> Sequence[Tensor]:
    """Return the gradients of query, key and value, by the formulas of FlashAttention-2."""
    scores, query, key, value = _compute_scores(call)
    weights = (scores - sums[..., None]).exp()  # this chunk's columns of the softmax over all keys
    gradient = gradient.to(scores.dtype)
    weights_gradient = _apply_dropout(gradient @ value.mT, keep_mask, call)
    # The softmax's backward pass is dS = P (dP - D), with P = `weights` and D = rowsum(dO O). A scale is always set.
    scores_gradient = weights * (weights_gradient - (gradient * output).sum(-1, keepdim=True)) * (call.scale or 0.0)
    return _sum_head_groups(
        call, scores_gradient @ key, scores_gradient.mT @ query, _apply_dropout(weights, keep_mask, call).mT @ gradient
    )


def _compute_scores(call: AttentionCall) -> tuple[Tensor, Tensor, Tensor, Tensor]:
    """Return the masked scores, and the query, key and value of each head, in float32 at least."""
    *tensors, mask = _expand_to_query_heads(call)
    query, key, value = (tensor.to(torch.promote_types(tensor.dtype, torch.float32)) for tensor in tensors)
    scores = query @ key.mT * call.scale
    if call.is_causal:
        mask = scores.new_full(scores.shape[2:], -torch.inf).triu(1)
    return scores if mask is None else scores + mask, query, key, value


def _apply_dropout(weights: Tensor, keep_mask: Tensor, call: AttentionCall) -> Tensor:
    keep_probability = (1 - call.dropout_p) or 1.0  # if all is dropped, divide the zeros by 1 and not by 0
    return weights * keep_mask / keep_probability if call.dropout_p else weights


def _expand_to_query_heads(call: AttentionCall) -> tuple[Any, ...]:
    """Return the query, key, value and mask of a call, with keys and values repeated for each query head."""
    query, key, value, mask = call[:4]
    groups = query.shape[1] // key.shape[1]
    if groups > 1:
        key = key.repeat_interleave(groups, 1)
        value = value.repeat_interleave(groups, 1)
    return query, key, value, None if mask is None else mask.expand(*query.shape[:3], -1)


def _sum_head_groups(call: AttentionCall, query_gradient: Tensor, *repeated: Tensor) -> Sequence[Tensor]:
    """Return a call's gradients, summing the repeated keys' and values' gradients over each group of heads."""
    return query_gradient, *(gradient.unflatten(1, (call.key.shape[1], -1)).sum(2) for gradient in repeated)
