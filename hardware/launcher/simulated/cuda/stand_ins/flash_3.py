"""The functions of FlashAttention-3's module `flash_attn_interface`. `s_aux` is an argument of vLLM's build."""
# fmt: off

from collections.abc import Sequence

from torch import Tensor

from hardware.launcher.simulated.cuda.stand_ins.attention import attend, attend_to_cache, options, refuse_given

__all__ = ["flash_attn_func", "flash_attn_qkvpacked_func", "flash_attn_varlen_func", "flash_attn_with_kvcache"]
_FLEX = "use torch's flex_attention"  # the advice for arguments that the stand-in refuses


def flash_attn_func(
    q: Tensor, k: Tensor, v: Tensor, softmax_scale: float | None = None, causal: bool = False, qv: Tensor | None = None,
    q_descale: Tensor | None = None, k_descale: Tensor | None = None, v_descale: Tensor | None = None,
    window_size: Sequence[int] = (-1, -1), attention_chunk: int = 0, softcap: float = 0.0, num_splits: int = 1,
    pack_gqa: bool | None = None, deterministic: bool = False, sm_margin: int = 0, return_attn_probs: bool = False,
    s_aux: Tensor | None = None,
) -> Tensor | tuple[Tensor, ...]:
    """Return attention over tensors of the shape (batch, length, heads, features)."""
    refuse_given(_FLEX, qv=qv, attention_chunk=attention_chunk, s_aux=s_aux)
    results = attend((q, k, v), options(3, softmax_scale, causal, window_size, softcap))
    return results if return_attn_probs else results[0]


def flash_attn_qkvpacked_func(
    qkv: Tensor, softmax_scale: float | None = None, causal: bool = False, q_descale: Tensor | None = None,
    k_descale: Tensor | None = None, v_descale: Tensor | None = None, window_size: Sequence[int] = (-1, -1),
    attention_chunk: int = 0, softcap: float = 0.0, deterministic: bool = False, num_heads_q: int | None = None,
    sm_margin: int = 0, return_attn_probs: bool = False,
) -> Tensor | tuple[Tensor, ...]:
    """Return attention with query, key and value stacked before the heads, or concatenated along them."""
    refuse_given(_FLEX, attention_chunk=attention_chunk)
    if qkv.dim() == 5:  # (batch, length, 3, heads, features)
        tensors = qkv.unbind(2)
    else:  # key and value each have half of the heads after those of the query
        assert num_heads_q is not None, "qkv with 4 dimensions needs num_heads_q"
        tensors = qkv.split([num_heads_q, *[(qkv.size(2) - num_heads_q) // 2] * 2], 2)
    results = attend(tensors, options(3, softmax_scale, causal, window_size, softcap))
    return results if return_attn_probs else results[0]


def flash_attn_varlen_func(
    q: Tensor, k: Tensor, v: Tensor, cu_seqlens_q: Tensor, cu_seqlens_k: Tensor, max_seqlen_q: int, max_seqlen_k: int,
    seqused_q: Tensor | None = None, seqused_k: Tensor | None = None, softmax_scale: float | None = None,
    causal: bool = False, qv: Tensor | None = None, q_descale: Tensor | None = None, k_descale: Tensor | None = None,
    v_descale: Tensor | None = None, window_size: Sequence[int] = (-1, -1), attention_chunk: int = 0,
    softcap: float = 0.0, num_splits: int = 1, pack_gqa: bool | None = None, deterministic: bool = False,
    sm_margin: int = 0, return_attn_probs: bool = False, s_aux: Tensor | None = None,
) -> Tensor | tuple[Tensor, ...]:
    """Return attention within each of the sequences in tensors of the shape (tokens, heads, features)."""
    refuse_given(_FLEX, qv=qv, attention_chunk=attention_chunk, s_aux=s_aux)
    refuse_given("pack only the queries that are used", seqused_q=seqused_q)
    settings = options(3, softmax_scale, causal, window_size, softcap)
    results = attend((q, k, v), settings, cu_seqlens_q, cu_seqlens_k, seqused_k)
    return results if return_attn_probs else results[0]


def flash_attn_with_kvcache(
    q: Tensor, k_cache: Tensor, v_cache: Tensor, k: Tensor | None = None, v: Tensor | None = None,
    qv: Tensor | None = None, rotary_cos: Tensor | None = None, rotary_sin: Tensor | None = None,
    cache_seqlens: Tensor | int | None = None, cache_batch_idx: Tensor | None = None,
    cache_leftpad: Tensor | None = None, page_table: Tensor | None = None, cu_seqlens_q: Tensor | None = None,
    cu_seqlens_k_new: Tensor | None = None, max_seqlen_q: int | None = None, rotary_seqlens: Tensor | None = None,
    q_descale: Tensor | None = None, k_descale: Tensor | None = None, v_descale: Tensor | None = None,
    softmax_scale: float | None = None, causal: bool = False, window_size: Sequence[int] = (-1, -1),
    attention_chunk: int = 0, softcap: float = 0.0, rotary_interleaved: bool = True,
    scheduler_metadata: Tensor | None = None, num_splits: int = 0, pack_gqa: bool | None = None, sm_margin: int = 0,
    return_softmax_lse: bool = False, s_aux: Tensor | None = None,
) -> Tensor | tuple[Tensor, ...]:
    """Append k and v to a cache, and return attention over it."""
    refuse_given(_FLEX, qv=qv, attention_chunk=attention_chunk, s_aux=s_aux)
    refuse_given("rotate q and k first, with apply_rotary_emb", rotary_cos=rotary_cos)
    refuse_given("begin each sequence at the start of its cache", cache_leftpad=cache_leftpad)
    refuse_given("pass equally many queries of each sequence", cu_seqlens_q=cu_seqlens_q)
    refuse_given("pass equally many keys of each sequence", cu_seqlens_k_new=cu_seqlens_k_new)
    settings = options(3, softmax_scale, causal, window_size, softcap)
    results = attend_to_cache(q, k_cache, v_cache, k, v, cache_seqlens, cache_batch_idx, page_table, settings)
    return results if return_softmax_lse else results[0]
