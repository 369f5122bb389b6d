"""The rotary embedding of `flash_attn.layers.rotary` and the norms of `flash_attn.ops.triton.layer_norm`."""
# mypy: allow-untyped-defs
# fmt: off

import torch
import torch.nn.functional as F

from hardware.launcher.simulated.cuda.kernels.flash import ROTARY
from hardware.launcher.simulated.cuda.stand_ins.attention import refuse_given
from hardware.launcher.simulated.timing.notes import note


def apply_rotary_emb(x, cos, sin, interleaved=False, inplace=False, seqlen_offsets=0, cu_seqlens=None, max_seqlen=None):
    """Rotate the first features of x, (batch, length, heads, features), by the angles of their positions."""
    note("flash_attn's apply_rotary_emb was replaced by a stand-in, timed as one pass over its tensors")
    if cu_seqlens is not None:
        tokens = torch.arange(len(x), device=x.device)
        sequence = torch.bucketize(tokens, cu_seqlens[1:-1], right=True)
        offsets = seqlen_offsets if isinstance(seqlen_offsets, int) else seqlen_offsets[sequence]
        positions = tokens - cu_seqlens[sequence] + offsets
    elif isinstance(seqlen_offsets, int):
        assert seqlen_offsets + x.size(1) <= len(cos), "seqlen_ro must be >= seqlen"
        positions = slice(seqlen_offsets, seqlen_offsets + x.size(1))
    else:
        positions = seqlen_offsets[:, None] + torch.arange(x.size(1), device=x.device)
    output = _Rotary.apply(x, cos[positions].unsqueeze(-2), sin[positions].unsqueeze(-2), interleaved)
    if inplace:
        x.data.copy_(output.detach())  # the package's kernel, too, writes without autograd knowing
    return output


class _Rotary(torch.autograd.Function):
    @staticmethod
    def forward(ctx, x, cos, sin, interleaved):
        ctx.save_for_backward(cos, sin)
        ctx.interleaved = interleaved
        return ROTARY(x, cos, sin, interleaved, False)

    @staticmethod
    def backward(ctx, grad):
        return ROTARY(grad, *ctx.saved_tensors, ctx.interleaved, True), None, None, None


def layer_norm_fn(
    x, weight, bias, residual=None, x1=None, weight1=None, bias1=None, eps=1e-6, dropout_p=0.0, rowscale=None,
    prenorm=False, residual_in_fp32=False, zero_centered_weight=False, is_rms_norm=False, return_dropout_mask=False,
    out_dtype=None, out=None, residual_out=None,
):
    """Return the norm of `dropout(x) + residual`, and with `prenorm` also that sum."""
    others = {"x1": x1, "weight1": weight1, "rowscale": rowscale, "out": out, "residual_out": residual_out}
    refuse_given("use torch's layer_norm or rms_norm", **others, return_dropout_mask=return_dropout_mask)
    note("flash_attn's layer_norm_fn was replaced by a stand-in, timed as torch's dropout, addition and fused norm")
    total = F.dropout(x, dropout_p) if dropout_p else x
    if residual is not None:
        total = total + residual
    elif residual_in_fp32:
        total = total.float()
    weight = weight + 1.0 if zero_centered_weight else weight
    with torch.autocast("cuda", enabled=False):
        if is_rms_norm:
            output = torch.ops.aten._fused_rms_norm(total, x.shape[-1:], weight, eps)[0]  # it takes mixed dtypes
            output = output if bias is None else output + bias
        else:
            weight, bias = (each if each is None else each.to(total.dtype) for each in (weight, bias))
            output = F.layer_norm(total, x.shape[-1:], weight, bias, eps)
    output = output.to(out_dtype or x.dtype)
    return (output, total) if prenorm else output


def rms_norm_fn(*arguments, **named):
    """Call `layer_norm_fn` for the root mean square."""
    return layer_norm_fn(*arguments, **named, is_rms_norm=True)


class RMSNorm(torch.nn.Module):
    """The module that calls `rms_norm_fn`."""

    def __init__(self, hidden_size, eps=1e-5, dropout_p=0.0, zero_centered_weight=False, device=None, dtype=None):
        super().__init__()
        self.eps, self.dropout_p, self.zero_centered_weight = eps, dropout_p, zero_centered_weight
        self.weight = torch.nn.Parameter(torch.empty(hidden_size, device=device, dtype=dtype))
        self.register_parameter("bias", None)
        self.reset_parameters()

    def reset_parameters(self):
        """Let the norm scale by 1."""
        torch.nn.init.constant_(self.weight, 0.0 if self.zero_centered_weight else 1.0)

    def forward(self, x, residual=None, prenorm=False, residual_in_fp32=False):
        """Return the norm of x, after the residual is added."""
        return rms_norm_fn(
            x, self.weight, None, residual, eps=self.eps, dropout_p=self.dropout_p * self.training, prenorm=prenorm,
            residual_in_fp32=residual_in_fp32, zero_centered_weight=self.zero_centered_weight,
        )
