"""The attention functions of the package `flash_attn`, with the arguments of its version 2.8."""
# fmt: off

from collections.abc import Sequence
from typing import Any

from torch import Tensor

from hardware.launcher.simulated.cuda.stand_ins.attention import attend, attend_to_cache, options, refuse_given

__all__ = [
    "flash_attn_func", "flash_attn_kvpacked_func", "flash_attn_qkvpacked_func", "flash_attn_varlen_func",
    "flash_attn_varlen_kvpacked_func", "flash_attn_varlen_qkvpacked_func", "flash_attn_with_kvcache",
]


def flash_attn_func(
    q: Tensor, k: Tensor, v: Tensor, dropout_p: float = 0.0, softmax_scale: float | None = None, causal: bool = False,
    window_size: Sequence[int] = (-1, -1), softcap: float = 0.0, alibi_slopes: Tensor | None = None,
    deterministic: bool = False, return_attn_probs: bool = False,
) -> Tensor | tuple[Tensor, ...]:
    """Return attention over tensors of the shape (batch, length, heads, features)."""
    settings = options(2, softmax_scale, causal, window_size, softcap, dropout_p, alibi_slopes)
    return _select_results(*attend((q, k, v), settings), dropout_p, return_attn_probs)


def flash_attn_varlen_func(
    q: Tensor, k: Tensor, v: Tensor, cu_seqlens_q: Tensor, cu_seqlens_k: Tensor, max_seqlen_q: int, max_seqlen_k: int,
    dropout_p: float = 0.0, softmax_scale: float | None = None, causal: bool = False,
    window_size: Sequence[int] = (-1, -1), softcap: float = 0.0, alibi_slopes: Tensor | None = None,
    deterministic: bool = False, return_attn_probs: bool = False, block_table: Tensor | None = None,
) -> Tensor | tuple[Tensor, ...]:
    """Return attention within each of the sequences in tensors of the shape (tokens, heads, features)."""
    refuse_given("call flash_attn_with_kvcache", block_table=block_table)
    settings = options(2, softmax_scale, causal, window_size, softcap, dropout_p, alibi_slopes)
    return _select_results(*attend((q, k, v), settings, cu_seqlens_q, cu_seqlens_k), dropout_p, return_attn_probs)


def flash_attn_with_kvcache(
    q: Tensor, k_cache: Tensor, v_cache: Tensor, k: Tensor | None = None, v: Tensor | None = None,
    rotary_cos: Tensor | None = None, rotary_sin: Tensor | None = None, cache_seqlens: Tensor | int | None = None,
    cache_batch_idx: Tensor | None = None, cache_leftpad: Tensor | None = None, block_table: Tensor | None = None,
    softmax_scale: float | None = None, causal: bool = False, window_size: Sequence[int] = (-1, -1),
    softcap: float = 0.0, rotary_interleaved: bool = True, alibi_slopes: Tensor | None = None, num_splits: int = 0,
    return_softmax_lse: bool = False,
) -> Tensor | tuple[Tensor, ...]:
    """Append k and v to a cache, and return attention over it."""
    refuse_given("rotate q and k first, with apply_rotary_emb", rotary_cos=rotary_cos)
    refuse_given("begin each sequence at the start of its cache", cache_leftpad=cache_leftpad)
    settings = options(2, softmax_scale, causal, window_size, softcap, 0.0, alibi_slopes)
    results = attend_to_cache(q, k_cache, v_cache, k, v, cache_seqlens, cache_batch_idx, block_table, settings)
    return results if return_softmax_lse else results[0]


def flash_attn_qkvpacked_func(qkv: Tensor, *arguments: Any, **named: Any) -> Tensor | tuple[Tensor, ...]:
    """Call `flash_attn_func` with query, key and value stacked before the heads."""
    q, k, v = qkv.unbind(-3)
    return flash_attn_func(q, k, v, *arguments, **named)


def flash_attn_kvpacked_func(q: Tensor, kv: Tensor, *arguments: Any, **named: Any) -> Tensor | tuple[Tensor, ...]:
    """Call `flash_attn_func` with key and value stacked before the heads."""
    k, v = kv.unbind(-3)
    return flash_attn_func(q, k, v, *arguments, **named)


def flash_attn_varlen_qkvpacked_func(
    qkv: Tensor, cu_seqlens: Tensor, max_seqlen: int, *arguments: Any, **named: Any
) -> Tensor | tuple[Tensor, ...]:
    """Call `flash_attn_varlen_func` with query, key and value stacked before the heads."""
    q, k, v = qkv.unbind(-3)
    return flash_attn_varlen_func(q, k, v, cu_seqlens, cu_seqlens, max_seqlen, max_seqlen, *arguments, **named)


def flash_attn_varlen_kvpacked_func(
    q: Tensor, kv: Tensor, *arguments: Any, **named: Any
) -> Tensor | tuple[Tensor, ...]:
    """Call `flash_attn_varlen_func` with key and value stacked before the heads."""
    k, v = kv.unbind(-3)
    return flash_attn_varlen_func(q, k, v, *arguments, **named)


def _select_results(output: Tensor, sums: Tensor, dropout: float, with_probs: bool) -> Tensor | tuple[Tensor, ...]:
    """Return the output. `with_probs` adds the log-sum-exp and, like flash_attn without dropout, an empty tensor."""
    refuse_given("leave it out, or set dropout_p=0", return_attn_probs=with_probs and dropout)
    return (output, sums, output.new_empty(0)) if with_probs else output
