"""The rotary embedding of `flash_attn.layers.rotary` and the norms of `flash_attn.ops.triton.layer_norm`."""
# fmt: off

from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor

from hardware.launcher.simulated.cuda.kernels.flash import ROTARY
from hardware.launcher.simulated.cuda.stand_ins.attention import refuse_given
from hardware.launcher.simulated.timing.notes import note


def apply_rotary_emb(
    x: Tensor, cos: Tensor, sin: Tensor, interleaved: bool = False, inplace: bool = False,
    seqlen_offsets: Tensor | int = 0, cu_seqlens: Tensor | None = None, max_seqlen: int | None = None,
) -> Tensor:
    """Rotate the first features of x, (batch, length, heads, features), by the angles of their positions."""
    note("flash_attn's apply_rotary_emb was replaced by a stand-in, timed as one pass over its tensors")
    positions: Tensor | slice
    if cu_seqlens is not None:  # x is (tokens, heads, features), and holds sequences that start at these offsets
        tokens = torch.arange(len(x), device=x.device)
        sequence = torch.bucketize(tokens, cu_seqlens[1:-1], right=True)
        offsets = seqlen_offsets if isinstance(seqlen_offsets, int) else seqlen_offsets[sequence]
        positions = tokens - cu_seqlens[sequence] + offsets
    elif isinstance(seqlen_offsets, int):
        assert seqlen_offsets + x.size(1) <= len(cos), "seqlen_ro must be >= seqlen"
        positions = slice(seqlen_offsets, seqlen_offsets + x.size(1))
    else:  # each sample has its own offset
        positions = seqlen_offsets[:, None] + torch.arange(x.size(1), device=x.device)
    output = _Rotary.apply(x, cos[positions].unsqueeze(-2), sin[positions].unsqueeze(-2), interleaved)
    if inplace:
        x.data.copy_(output.detach())  # the package's kernel, too, writes without autograd knowing
    return output


class _Rotary(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, x: Tensor, cos: Tensor, sin: Tensor, interleaved: bool) -> Tensor:
        ctx.save_for_backward(cos, sin)
        ctx.interleaved = interleaved
        return ROTARY(x, cos, sin, interleaved, False)  # the last argument is `inverse`

    @staticmethod
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor | None, ...]:
        return ROTARY(grad, *ctx.saved_tensors, ctx.interleaved, True), None, None, None


def layer_norm_fn(
    x: Tensor, weight: Tensor | None, bias: Tensor | None, residual: Tensor | None = None, x1: Tensor | None = None,
    weight1: Tensor | None = None, bias1: Tensor | None = None, eps: float = 1e-6, dropout_p: float = 0.0,
    rowscale: Tensor | None = None, prenorm: bool = False, residual_in_fp32: bool = False,
    zero_centered_weight: bool = False, is_rms_norm: bool = False, return_dropout_mask: bool = False,
    out_dtype: torch.dtype | None = None, out: Tensor | None = None, residual_out: Tensor | None = None,
) -> Tensor | tuple[Tensor, Tensor]:
    """Return the norm of `dropout(x) + residual`, and with `prenorm` also that sum."""
    unsupported = {"x1": x1, "weight1": weight1, "rowscale": rowscale, "out": out, "residual_out": residual_out}
    refuse_given("use torch's layer_norm or rms_norm", **unsupported, return_dropout_mask=return_dropout_mask)
    note("flash_attn's layer_norm_fn was replaced by a stand-in, timed as torch's dropout, addition and fused norm")
    total = F.dropout(x, dropout_p) if dropout_p else x
    if residual is not None:
        total = total + residual
    elif residual_in_fp32:
        total = total.float()
    if zero_centered_weight:
        assert weight is not None, "zero_centered_weight needs a weight"
        weight = weight + 1.0
    with torch.autocast("cuda", enabled=False):
        if is_rms_norm:
            output = torch.ops.aten._fused_rms_norm(total, x.shape[-1:], weight, eps)[0]  # it takes mixed dtypes
            output = output if bias is None else output + bias
        else:
            weight = None if weight is None else weight.to(total.dtype)
            bias = None if bias is None else bias.to(total.dtype)
            output = F.layer_norm(total, x.shape[-1:], weight, bias, eps)
    output = output.to(out_dtype or x.dtype)
    return (output, total) if prenorm else output


def rms_norm_fn(*arguments: Any, **named: Any) -> Tensor | tuple[Tensor, Tensor]:
    """Call `layer_norm_fn` for the root mean square."""
    return layer_norm_fn(*arguments, **named, is_rms_norm=True)  # type: ignore[misc]


class RMSNorm(torch.nn.Module):
    """The module that calls `rms_norm_fn`."""

    def __init__(
        self, hidden_size: int, eps: float = 1e-5, dropout_p: float = 0.0, zero_centered_weight: bool = False,
        device: torch.device | str | int | None = None, dtype: torch.dtype | None = None,
    ) -> None:
        super().__init__()
        self.eps = eps
        self.dropout_p = dropout_p
        self.zero_centered_weight = zero_centered_weight
        self.weight = torch.nn.Parameter(torch.empty(hidden_size, device=device, dtype=dtype))
        self.register_parameter("bias", None)
        self.reset_parameters()

    def reset_parameters(self) -> None:
        """Let the norm scale by 1."""
        torch.nn.init.constant_(self.weight, 0.0 if self.zero_centered_weight else 1.0)

    def forward(
        self, x: Tensor, residual: Tensor | None = None, prenorm: bool = False, residual_in_fp32: bool = False
    ) -> Tensor | tuple[Tensor, Tensor]:
        """Return the norm of x, after the residual is added."""
        dropout_p = self.dropout_p if self.training else 0.0
        return rms_norm_fn(
            x, self.weight, None, residual, eps=self.eps, dropout_p=dropout_p, prenorm=prenorm,
            residual_in_fp32=residual_in_fp32, zero_centered_weight=self.zero_centered_weight,
        )
