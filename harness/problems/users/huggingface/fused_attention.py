"""Attention with sinks, capped scores or a sliding window as one kernel, for predictions of cost with fake tensors.

Transformers computes these from a matrix of all scores, or with a mask that skips no key, unless it may load a kernel
from the Hub. Training frameworks use FlashAttention, cuDNN or FlexAttention, so a prediction does too.

A real run of Twinclock has transformers' masks or scores. `+problem.config.attn_implementation=sdpa`, or `eager` for
Gemma 2, predicts those.
"""

from typing import Any

import torch
from torch.nn.functional import pad, scaled_dot_product_attention

from harness.problems.structure.decoders import list_layer_values
from harness.problems.users.huggingface.libraries import library

FUSED = "twinclock_fused"  # transformers builds no mask for an attention name that it does not know


def fuse_attention_(model: Any, context: int) -> None:
    """Fuse a model's attention if it has sinks, a cap, or a window that is shorter than a sample."""
    config = model.config.get_text_config()
    has_sinks = any(getattr(module, "sinks", None) is not None for module in model.modules())
    has_cap = bool(list_layer_values(config, "attn_logit_softcapping"))
    has_window = any(0 < window < context for window in list_layer_values(config, "sliding_window"))
    needs_kernel = has_sinks or has_cap or has_window
    # A model that supports none of transformers' kernels, such as DeepSeek-V4, needs its mask and is left alone.
    takes_kernels = model._supports_flash_attn or model._supports_sdpa or model._supports_flex_attn
    if takes_kernels and needs_kernel:
        library("transformers").AttentionInterface.register(FUSED, _compute_attention)
        config._attn_implementation_internal = FUSED


def notes_of_attention(model: Any) -> list[str]:
    """Return a warning if a prediction uses a fused kernel that a real run would lack."""
    kernel = "attention with a window, a cap or sinks is predicted as one fused kernel, as in optimized frameworks"
    other = "a real run here keeps masks or scores, which +problem.config.attn_implementation=sdpa or eager predicts"
    return [f"{kernel}; {other}"] if model.config.get_text_config()._attn_implementation == FUSED else []


def _pad_heads(heads: torch.Tensor, size: int) -> torch.Tensor:
    return heads if heads.shape[-1] == size else pad(heads, (0, size - heads.shape[-1]))


def _compute_attention(
    module: Any,
    query: torch.Tensor,
    key: torch.Tensor,
    value: torch.Tensor,
    mask: torch.Tensor | None,
    dropout: float = 0.0,
    sliding_window: int | None = None,
    s_aux: torch.Tensor | None = None,
    **_: Any,
) -> tuple[torch.Tensor, None]:
    """Map tensors of shape (batch, heads, positions, size) to (batch, positions, heads, size).

    Only shapes and costs matter, so the scores get no scale or cap. `s_aux` has each head's *sink*: an extra score in
    the softmax that has no value. The second result would be the attention weights, which transformers may ask for.
    """
    length = query.shape[2]
    if sliding_window and sliding_window < length:
        size = value.shape[-1]
        if size != query.shape[-1]:  # FlashAttention has one size of head, to which smaller ones are padded
            widest = max(size, query.shape[-1])
            query, key, value = (_pad_heads(heads, widest) for heads in (query, key, value))
        inputs = [heads.transpose(1, 2) for heads in (query, key, value)]  # (batch, positions, heads, size)
        lengths = {"cum_seq_q": None, "cum_seq_k": None, "max_q": length, "max_k": length}  # no packed sequences
        window = {"is_causal": True, "window_size_left": sliding_window, "window_size_right": 0}
        flash_attention = torch.ops.aten._flash_attention_forward
        output = flash_attention(*inputs, **lengths, **window, dropout_p=dropout, return_debug_mask=False)[0]
        output = output if output.shape[-1] == size else output[..., :size]  # remove the padding
    else:
        options: dict[str, Any] = {"is_causal": mask is None, "enable_gqa": query.shape[1] != key.shape[1]}
        output = scaled_dot_product_attention(query, key, value, mask, dropout, **options).transpose(1, 2)
    if s_aux is not None:  # the true factor is sigmoid(log-sum-exp of the scores - sink); this one stands in for it
        output = output * torch.sigmoid(-s_aux)[:, None].to(output.dtype)
    return output.contiguous(), None
