"""Replaces `scaled_dot_product_attention` in any model's code."""

from collections.abc import Callable
from typing import Any, NamedTuple

import torch
from torch import Tensor
from torch.nn import functional
from torch.overrides import TorchFunctionMode, redispatch_function


class AttentionCall(NamedTuple):
    """The arguments of `scaled_dot_product_attention`. Tensors have the shape (batch, heads, positions, head size).

    Under context parallelism `attn_mask` covers the whole sequence, and the other tensors only a rank's positions.
    """

    query: Tensor
    key: Tensor
    value: Tensor
    attn_mask: Tensor | None = None
    dropout_p: float = 0.0
    is_causal: bool = False
    scale: float | None = None
    enable_gqa: bool = False

    def run(self) -> Tensor:
        """Call torch's `scaled_dot_product_attention` with these arguments."""
        return functional.scaled_dot_product_attention(*self[:6], scale=self.scale, enable_gqa=self.enable_gqa)

    def prepared(self) -> AttentionCall:
        """Return the call with the dtypes in which autocast would compute it, and a mask of four dimensions."""
        device = self.query.device.type
        mask = self.attn_mask
        tensors = [*self[:3], None if mask is None else mask[(None,) * (4 - mask.dim())]]  # query, key, value, mask
        if torch.is_autocast_enabled(device) and self.query.dtype != torch.float64:
            dtype = torch.get_autocast_dtype(device)
            for index, tensor in enumerate(tensors):
                if tensor is not None and tensor.is_floating_point():
                    tensors[index] = tensor.to(dtype)
        return AttentionCall._make([*tensors, *self[4:]])


Attend = Callable[[AttentionCall], Tensor]


def with_attention(attend: Attend, forward: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call `forward`, and let `attend` replace each of its calls of `scaled_dot_product_attention`."""
    with _Replaced(attend):
        return forward(*args, **kwargs)


class _Replaced(TorchFunctionMode):
    def __init__(self, attend: Attend) -> None:
        super().__init__()
        self._attend = attend

    def __torch_function__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        if func is functional.scaled_dot_product_attention:
            return self._attend(AttentionCall(*args, **(kwargs or {})))
        # This function calls `scaled_dot_product_attention`. Torch leaves a mode inside its handler, so enter it again.
        if func is functional.multi_head_attention_forward:
            with self:
                return redispatch_function(func, types, args, kwargs or {})
        return func(*args, **(kwargs or {}))
