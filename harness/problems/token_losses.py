"""The cross entropy of each token, from a shard of the vocabulary or from chunks of the tokens.

    loss = log(rest) + top - found      top: the largest logit;  rest: the sum of exp(logit - top);  found: the target's

Ranks that split the vocabulary all-reduce these three (Shoeybi et al., arXiv:1909.08053, section 3). In chunks, the
output layer's matmul is part of the loss, and the backward pass computes each chunk's logits again, so that the logits
of all tokens never exist (Wijmans et al., arXiv:2411.09009, who do it in tiles inside one kernel).
"""

# N: tokens, V: this rank's part of the vocabulary, W: width

from typing import Any, NamedTuple

import torch
from torch import Tensor
from torch.nn.functional import linear, nll_loss
from typing_extensions import override

from harness.problems.decoders import Rescaling
from harness.problems.layered import FeatureSplit

_IGNORED = -100  # the target that torch's cross entropy leaves out


class Chunks(NamedTuple):
    """How a loss is computed in chunks.

    Args:
        tokens: the number of tokens per chunk.
        in_float32: whether logits of 16 bits are exponentiated in float32.
    """

    tokens: int
    in_float32: bool
    rescaling: Rescaling


def of_logits(logits: Tensor, targets: Tensor, split: FeatureSplit | None, in_float32: bool) -> Tensor:
    """Return the loss of each token, in the shape of the targets. The backward pass needs only the logits."""
    logits = logits.flatten(0, -2)
    top = _top(logits.detach(), in_float32)
    top = top if split is None else split.largest(top)
    return _losses(_OfLogits.apply(logits, _own(targets, split), top), top, split).view_as(targets)


def of_hidden(
    hidden: Tensor, weight: Tensor, bias: Tensor | None, targets: Tensor, split: FeatureSplit | None, chunks: Chunks
) -> Tensor:
    """Return the loss of each token, in the shape of the targets, from the input and the weights of the head."""
    device = hidden.device.type
    is_cast = torch.is_autocast_enabled(device) and weight.dtype != torch.float64
    hidden = hidden.to(torch.get_autocast_dtype(device)) if is_cast else hidden
    sums, top = _OfHidden.apply(hidden.flatten(0, -2), weight, bias, _own(targets, split), chunks)
    if split is not None:
        own, top = top.to(sums.dtype), split.largest(top.clone())
        sums = torch.stack([sums[0] * (own - top).exp(), sums[1]])
    return _losses(sums, top, split).view_as(targets).clone()  # FSDP and pipelines need an output that is not a view


def mean_of(losses: Tensor, targets: Tensor) -> Tensor:
    """Return the mean loss of the tokens that are not ignored, by a torch loss whose labels the harness can count."""
    return nll_loss(-losses.reshape(-1, 1), targets.flatten().clamp(max=0), ignore_index=_IGNORED)


def _own(targets: Tensor, split: FeatureSplit | None) -> Tensor:
    """Return the targets as column indices into this rank's logits, shape (N,). Other ranks' are out of range."""
    return targets.flatten() if split is None else targets.flatten() - split.first


def _losses(sums: Tensor, top: Tensor, split: FeatureSplit | None) -> Tensor:
    rest, found = sums if split is None else split.sum(sums)
    return rest.log() + top - found


def _wide(tensor: Tensor) -> torch.dtype:
    return torch.promote_types(tensor.dtype, torch.float32)


def _top(logits: Tensor, in_float32: bool) -> Tensor:
    """Return the largest logit of each token, in the dtype in which the logits are exponentiated."""
    return logits.amax(1).to(_wide(logits) if in_float32 else logits.dtype)


def _sums(logits: Tensor, own: Tensor, top: Tensor) -> Tensor:
    """Return `rest` and `found` of this rank, shape (2, N)."""
    elsewhere = (own < 0) | (own >= logits.shape[1])
    found = logits.gather(1, own.masked_fill(elsewhere, 0)[:, None])[:, 0].masked_fill(elsewhere, 0)
    return torch.stack([(logits - top[:, None]).exp_().sum(1, dtype=_wide(logits)), found.to(_wide(logits))])


def _gradient(logits: Tensor, own: Tensor, top: Tensor, of_sums: Tensor) -> Tensor:
    """Return the gradient of the logits, given the gradient of `_sums`."""
    elsewhere = (own < 0) | (own >= logits.shape[1])
    of_rest, of_found = of_sums.to(top.dtype)
    gradient = (logits - top[:, None]).exp_().mul_(of_rest[:, None])
    gradient.scatter_add_(1, own.masked_fill(elsewhere, 0)[:, None], of_found.masked_fill(elsewhere, 0)[:, None])
    return gradient.to(logits.dtype)


class _OfLogits(torch.autograd.Function):
    @staticmethod
    @override
    def forward(ctx: Any, logits: Tensor, own: Tensor, top: Tensor) -> Tensor:
        ctx.save_for_backward(logits, own, top)
        return _sums(logits, own, top)

    @staticmethod
    @override
    def backward(ctx: Any, of_sums: Tensor) -> tuple[Tensor, None, None]:
        logits, own, top = ctx.saved_tensors
        return _gradient(logits, own, top, of_sums), None, None


class _OfHidden(torch.autograd.Function):
    """Computes `_sums` and `_top` from hidden states of shape (N, W). The matmul is in the hidden states' dtype."""

    @staticmethod
    @override
    def forward(
        ctx: Any, hidden: Tensor, weight: Tensor, bias: Tensor | None, own: Tensor, chunks: Chunks
    ) -> tuple[Tensor, Tensor]:
        weights = _cast(hidden, weight, bias)
        sums = []
        tops = []
        for rows, targets in zip(hidden.split(chunks.tokens), own.split(chunks.tokens), strict=True):
            logits = chunks.rescaling.rescaled(linear(rows, *weights))
            tops.append(_top(logits, chunks.in_float32))
            sums.append(_sums(logits, targets, tops[-1]))
            del logits  # free the logits before the next chunk's are computed
        ctx.chunks, top = chunks, torch.cat(tops)
        ctx.save_for_backward(hidden, weight, bias, own, top)
        ctx.mark_non_differentiable(top)
        return torch.cat(sums, 1), top

    @staticmethod
    @override
    def backward(ctx: Any, of_sums: Tensor, _: Tensor) -> tuple[Tensor | None, ...]:
        hidden, weight, bias, own, top = ctx.saved_tensors
        chunks = ctx.chunks
        weights = _cast(hidden, weight, bias)
        wanted = zip((hidden, weight, bias), ctx.needs_input_grad, strict=False)
        of_hidden, of_weight, of_bias = (torch.zeros_like(each) if needed else None for each, needed in wanted)
        for first in range(0, len(hidden), chunks.tokens):
            rows = slice(first, first + chunks.tokens)
            logits = chunks.rescaling.rescaled(linear(hidden[rows], *weights))
            gradient = chunks.rescaling.backward_(_gradient(logits, own[rows], top[rows], of_sums[:, rows]), logits)
            del logits
            if of_hidden is not None:
                of_hidden[rows] = gradient @ weights[0]
            if of_weight is not None and of_weight.dtype == gradient.dtype:
                of_weight.addmm_(gradient.T, hidden[rows])
            elif of_weight is not None:
                of_weight += gradient.T @ hidden[rows]
            if of_bias is not None:
                of_bias += gradient.sum(0)
            del gradient
        return of_hidden, of_weight, of_bias, None, None


def _cast(hidden: Tensor, weight: Tensor, bias: Tensor | None) -> tuple[Tensor, Tensor | None]:
    return weight.to(hidden.dtype), None if bias is None else bias.to(hidden.dtype)
