"""The functions of FlashAttention-3's module `flash_attn_interface`. `s_aux` is an argument of vLLM's build."""
# mypy: allow-untyped-defs
# fmt: off

from hardware.launcher.simulated.cuda.stand_ins.attention import attend, attend_to_cache, options, refuse_given

__all__ = ["flash_attn_func", "flash_attn_qkvpacked_func", "flash_attn_varlen_func", "flash_attn_with_kvcache"]
_FLEX = "use torch's flex_attention"


def flash_attn_func(
    q, k, v, softmax_scale=None, causal=False, qv=None, q_descale=None, k_descale=None, v_descale=None,
    window_size=(-1, -1), attention_chunk=0, softcap=0.0, num_splits=1, pack_gqa=None, deterministic=False, sm_margin=0,
    return_attn_probs=False, s_aux=None,
):
    """Return attention over tensors of the shape (batch, length, heads, features)."""
    refuse_given(_FLEX, qv=qv, attention_chunk=attention_chunk, s_aux=s_aux)
    results = attend((q, k, v), options(3, softmax_scale, causal, window_size, softcap))
    return results if return_attn_probs else results[0]


def flash_attn_qkvpacked_func(
    qkv, softmax_scale=None, causal=False, q_descale=None, k_descale=None, v_descale=None, window_size=(-1, -1),
    attention_chunk=0, softcap=0.0, deterministic=False, num_heads_q=None, sm_margin=0, return_attn_probs=False,
):
    """Return attention with query, key and value stacked before the heads, or concatenated along them."""
    refuse_given(_FLEX, attention_chunk=attention_chunk)
    if qkv.dim() == 5:
        tensors = qkv.unbind(2)
    else:
        tensors = qkv.split([num_heads_q, *[(qkv.size(2) - num_heads_q) // 2] * 2], 2)
    results = attend(tensors, options(3, softmax_scale, causal, window_size, softcap))
    return results if return_attn_probs else results[0]


def flash_attn_varlen_func(
    q, k, v, cu_seqlens_q, cu_seqlens_k, max_seqlen_q, max_seqlen_k, seqused_q=None, seqused_k=None, softmax_scale=None,
    causal=False, qv=None, q_descale=None, k_descale=None, v_descale=None, window_size=(-1, -1), attention_chunk=0,
    softcap=0.0, num_splits=1, pack_gqa=None, deterministic=False, sm_margin=0, return_attn_probs=False, s_aux=None,
):
    """Return attention within each of the sequences in tensors of the shape (tokens, heads, features)."""
    refuse_given(_FLEX, qv=qv, attention_chunk=attention_chunk, s_aux=s_aux)
    refuse_given("pack only the queries that are used", seqused_q=seqused_q)
    chosen = options(3, softmax_scale, causal, window_size, softcap)
    results = attend((q, k, v), chosen, cu_seqlens_q, cu_seqlens_k, seqused_k)
    return results if return_attn_probs else results[0]


def flash_attn_with_kvcache(
    q, k_cache, v_cache, k=None, v=None, qv=None, rotary_cos=None, rotary_sin=None, cache_seqlens=None,
    cache_batch_idx=None, cache_leftpad=None, page_table=None, cu_seqlens_q=None, cu_seqlens_k_new=None,
    max_seqlen_q=None, rotary_seqlens=None, q_descale=None, k_descale=None, v_descale=None, softmax_scale=None,
    causal=False, window_size=(-1, -1), attention_chunk=0, softcap=0.0, rotary_interleaved=True,
    scheduler_metadata=None, num_splits=0, pack_gqa=None, sm_margin=0, return_softmax_lse=False, s_aux=None,
):
    """Append k and v to a cache, and return attention over it."""
    refuse_given(_FLEX, qv=qv, attention_chunk=attention_chunk, s_aux=s_aux)
    refuse_given("rotate q and k first, with apply_rotary_emb", rotary_cos=rotary_cos)
    refuse_given("begin each sequence at the start of its cache", cache_leftpad=cache_leftpad)
    refuse_given("pass equally many queries of each sequence", cu_seqlens_q=cu_seqlens_q)
    refuse_given("pass equally many keys of each sequence", cu_seqlens_k_new=cu_seqlens_k_new)
    chosen = options(3, softmax_scale, causal, window_size, softcap)
    results = attend_to_cache(q, k_cache, v_cache, k, v, cache_seqlens, cache_batch_idx, page_table, chosen)
    return results if return_softmax_lse else results[0]
