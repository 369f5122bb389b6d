"""What the functions of FlashAttention-2 and -3 share: their checks, their gradients, and the note in the summary."""

from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor

from hardware.launcher.simulated.cuda.kernels import flash
from hardware.launcher.simulated.cuda.refusals import refused
from hardware.launcher.simulated.timing.notes import note

_MOST_FEATURES = 256


def options(
    version: int,
    scale: float | None,
    causal: bool,
    window: Sequence[int],
    softcap: float,
    dropout: float = 0.0,
    slopes: Tensor | None = None,
) -> flash.AttentionOptions:
    """Convert the arguments of a flash_attn function to the options of our operators. A causal window ends at 0."""
    return flash.AttentionOptions(
        version, scale, int(window[0]), 0 if causal else int(window[1]), softcap, dropout, slopes
    )


def refuse_given(instead: str, **arguments: Any) -> None:
    """Refuse the first of these unsupported arguments that is neither None nor 0. `instead` says what to do."""
    for name, value in arguments.items():
        if isinstance(value, Tensor) or value:  # a tensor has no single truth value
            refused(f"flash_attn's argument {name}", instead)()  # `refused` returns a function that raises


def attend(
    tensors: Sequence[Tensor], chosen: flash.AttentionOptions, starts: Tensor | None = None,
    key_starts: Tensor | None = None, key_lengths: Tensor | None = None,
) -> tuple[Tensor, Tensor]:  # fmt: skip
    """Return the output and the log-sum-exp of attention. `starts` are the offsets of sequences, if they are packed."""
    query, key, value = tensors
    _check_tensors(query, key, value, chosen.version, dims=4 if starts is None else 3)
    _check_integers(cu_seqlens_q=starts, cu_seqlens_k=key_starts, seqused_k=key_lengths)
    return _FlashAttention.apply(query, key, value, starts, key_starts, key_lengths, chosen)


def attend_to_cache(
    query: Tensor, keys: Tensor, values: Tensor, key: Tensor | None, value: Tensor | None, lengths: Tensor | int | None,
    entries: Tensor | None, pages: Tensor | None, chosen: flash.AttentionOptions,
) -> tuple[Tensor, Tensor]:  # fmt: skip
    """Append `key` and `value` to the cache `keys`, `values`. Return the output and log-sum-exp of attention over it.

    Args:
        lengths: the number of tokens that the cache already holds, for each sample or for all.
        entries: for each sample, its index in the cache's batch dimension (flash_attn's `cache_batch_idx`).
        pages: for each sample, the indices of its pages in a paged cache (flash_attn's `block_table`).
    """
    _check_tensors(query, keys, values, chosen.version, dims=4)
    if isinstance(lengths, int):
        lengths = torch.full((len(query),), lengths, dtype=torch.int32, device=query.device)
    _check_integers(cache_seqlens=lengths, cache_batch_idx=entries, block_table=pages)
    if entries is not None:  # the operator takes only `pages`, so an entry of a cache without pages becomes one page
        pages = entries[:, None] if pages is None else pages[entries]
    with torch.no_grad():
        return flash.CACHED(query, keys, values, key, value, lengths, pages, *chosen)


def _check_tensors(query: Tensor, key: Tensor, value: Tensor, version: int, dims: int) -> None:
    """Raise flash_attn's errors for tensors that its kernels do not take. Otherwise note that a stand-in ran."""
    if version == 3 and query.dtype == torch.float8_e4m3fn:
        refused("FlashAttention-3 in float8", "pass bfloat16")()
    values_fit_keys = key.shape[:-1] == value.shape[:-1] and (version == 3 or key.size(-1) == value.size(-1))
    rules = {  # the message of each error, and the condition that avoids it
        "FlashAttention only support fp16 and bf16 data type": query.dtype in (torch.float16, torch.bfloat16),
        "query, key and value must have the same dtype": query.dtype == key.dtype == value.dtype,
        "query, key and value must be on CUDA": query.is_cuda and key.is_cuda and value.is_cuda,
        f"query, key and value must have {dims} dimensions": query.dim() == key.dim() == value.dim() == dims,
        f"FlashAttention only supports head dimension at most {_MOST_FEATURES}": query.size(-1) <= _MOST_FEATURES,
        "Number of heads in key/value must divide number of heads in query": query.size(-2) % key.size(-2) == 0,
        "key must have the head dimension of query": key.size(-1) == query.size(-1),
        "value must have the shape of key": values_fit_keys,
    }
    for rule, holds in rules.items():
        if not holds:
            raise RuntimeError(rule)
    note(f"FlashAttention-{version} was replaced by a stand-in, timed as fused attention over the keys that it sees")


def _check_integers(**tensors: Tensor | None) -> None:
    for name, tensor in tensors.items():
        if tensor is not None and not (tensor.dtype == torch.int32 and tensor.is_cuda):
            raise RuntimeError(f"{name} must have dtype int32 and be on CUDA")


class _FlashAttention(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, *inputs: Tensor | flash.AttentionOptions | None) -> tuple[Tensor, Tensor]:
        *tensors, ctx.options = inputs  # query, key, value, starts, key_starts, key_lengths; only three get gradients
        output, sums, seed = flash.FORWARD(*tensors, *ctx.options)
        ctx.save_for_backward(*tensors, output, sums, seed)
        ctx.mark_non_differentiable(sums)
        ctx.set_materialize_grads(False)
        return output, sums

    @staticmethod
    def backward(ctx: Any, grad: Tensor, _: Tensor | None) -> tuple[Tensor | None, ...]:
        *tensors, output, sums, seed = ctx.saved_tensors
        return *flash.BACKWARD(*tensors, grad, output, sums, seed, *ctx.options), None, None, None, None
