"""The cross entropy of each token, from a shard of the vocabulary or from chunks of the tokens.

    loss = log(sum_exp) + top - target_logit      top: the largest logit;  sum_exp: the sum of exp(logit - top)

Ranks that split the vocabulary all-reduce these three (Shoeybi et al., arXiv:1909.08053, section 3). In chunks, the
output layer's matmul is part of the loss, so that the logits of all tokens never exist. For a mean over tokens, the
forward pass also computes each chunk's gradients, and the backward pass only scales them: three matmuls, as without
chunks (Liger Kernel, `fused_linear_cross_entropy.py`). Otherwise the backward pass computes the logits again, which is
a fourth (Wijmans et al., arXiv:2411.09009, who do it in tiles inside one kernel).
"""

# N: tokens, V: this rank's part of the vocabulary, W: width

from collections.abc import Sequence
from typing import Any, NamedTuple, override

import torch
from torch import Tensor
from torch.nn.functional import linear, nll_loss

from harness.problems.layered import FeatureSplit
from harness.problems.structure.decoders import Rescaling

IGNORED = -100  # the target that torch's cross entropy leaves out


class LossChunks(NamedTuple):
    """How a loss is computed in chunks.

    Args:
        tokens: the number of tokens per chunk.
        in_float32: whether logits of 16 bits are exponentiated in float32.
        early_gradients: whether the forward pass computes the gradients. All tokens that are not ignored must then
            count equally in the objective, and a gradient of the weights takes memory until the backward pass.
    """

    tokens: int
    in_float32: bool
    rescaling: Rescaling
    early_gradients: bool = False


def of_logits(logits: Tensor, targets: Tensor, split: FeatureSplit | None, in_float32: bool) -> Tensor:
    """Return the loss of each token, in the shape of the targets. The backward pass needs only the logits."""
    logits = logits.flatten(0, -2)
    top = _find_top_logit(logits.detach(), in_float32)
    top = top if split is None else split.largest(top)
    return _compute_losses(_OfLogits.apply(logits, _locate_targets(targets, split), top), top, split).view_as(targets)


def of_hidden(
    hidden: Tensor, weight: Tensor, bias: Tensor | None, targets: Tensor, split: FeatureSplit | None, chunks: LossChunks
) -> Tensor:
    """Return the loss of each token, in the shape of the targets, from the input and the weights of the head."""
    device = hidden.device.type
    is_cast = torch.is_autocast_enabled(device) and weight.dtype != torch.float64
    hidden = hidden.to(torch.get_autocast_dtype(device)) if is_cast else hidden
    if not torch.is_grad_enabled() or hidden.dtype == torch.float16:  # unscaled sums over tokens may overflow float16
        chunks = chunks._replace(early_gradients=False)
    losses = _OfHidden.apply(hidden.flatten(0, -2), weight, bias, targets.flatten(), split, chunks)
    return losses.view_as(targets).clone()  # FSDP and pipelines need an output that is not a view


def mean_of(losses: Tensor, targets: Tensor) -> Tensor:
    """Return the mean loss of the tokens that are not ignored. The harness can count the labels of torch's losses."""
    return nll_loss(-losses.reshape(-1, 1), targets.flatten().clamp(max=0), ignore_index=IGNORED)  # one class, number 0


def _locate_targets(targets: Tensor, split: FeatureSplit | None) -> Tensor:
    """Return the targets as column indices into this rank's logits, shape (N,). Other ranks' are out of range."""
    return targets.flatten() if split is None else targets.flatten() - split.first


def _compute_losses(sums: Tensor, top: Tensor, split: FeatureSplit | None) -> Tensor:
    sum_exp, target_logit = sums if split is None else split.sum(sums)
    return sum_exp.log() + top - target_logit


def _widen_dtype(tensor: Tensor) -> torch.dtype:
    return torch.promote_types(tensor.dtype, torch.float32)


def _find_top_logit(logits: Tensor, in_float32: bool) -> Tensor:
    """Return the largest logit of each token, in the dtype in which the logits are exponentiated."""
    return logits.amax(1).to(_widen_dtype(logits) if in_float32 else logits.dtype)


def _pick_targets(logits: Tensor, columns: Tensor) -> Tensor:
    """Return the logit of each token's target; 0 if another rank has it."""
    elsewhere = (columns < 0) | (columns >= logits.shape[1])
    return logits.gather(1, columns.masked_fill(elsewhere, 0)[:, None])[:, 0].masked_fill(elsewhere, 0)


def _compute_sums(logits: Tensor, columns: Tensor, top: Tensor) -> Tensor:
    """Return `sum_exp` and `target_logit` of this rank, shape (2, N)."""
    target_logit = _pick_targets(logits, columns)
    sum_exp = (logits - top[:, None]).exp_().sum(1, dtype=_widen_dtype(logits))
    return torch.stack([sum_exp, target_logit.to(_widen_dtype(logits))])


def _compute_logit_gradient(logits: Tensor, columns: Tensor, top: Tensor, grad_sums: Tensor) -> Tensor:
    """Return the gradient of the logits, given the gradient of `_compute_sums`."""
    elsewhere = (columns < 0) | (columns >= logits.shape[1])
    grad_sum_exp, grad_target = grad_sums.to(top.dtype)
    gradient = (logits - top[:, None]).exp_().mul_(grad_sum_exp[:, None])
    gradient.scatter_add_(1, columns.masked_fill(elsewhere, 0)[:, None], grad_target.masked_fill(elsewhere, 0)[:, None])
    return gradient.to(logits.dtype)


class _OfLogits(torch.autograd.Function):
    """Computes `_compute_sums`, and saves no exponentials. `columns` is the result of `_locate_targets`."""

    @staticmethod
    @override
    def forward(ctx: Any, logits: Tensor, columns: Tensor, top: Tensor) -> Tensor:
        ctx.save_for_backward(logits, columns, top)
        return _compute_sums(logits, columns, top)

    @staticmethod
    @override
    def backward(ctx: Any, grad_sums: Tensor) -> tuple[Tensor, None, None]:
        logits, columns, top = ctx.saved_tensors
        return _compute_logit_gradient(logits, columns, top, grad_sums), None, None


def _combine_ranks(
    top: Tensor, sum_exp: Tensor, target_logit: Tensor, split: FeatureSplit | None
) -> tuple[Tensor, ...]:
    """Return `top`, `sum_exp` and `target_logit` over the whole vocabulary, given those over this rank's part."""
    if split is None:
        return top, sum_exp, target_logit
    largest = split.largest(top.clone())
    return largest, *split.sum(torch.stack([sum_exp * (top.to(sum_exp.dtype) - largest).exp(), target_logit]))


class _Head:
    """An output layer and its input of shape (N, W), a chunk at a time. Matmuls are in the input's dtype.

    Args:
        needed: whether the input, the weight and the bias each need a gradient.

    Attributes:
        gradients: the gradients of these three from the chunks so far; None where none is needed.
    """

    def __init__(self, hidden: Tensor, weight: Tensor, bias: Any, chunks: LossChunks, needed: Sequence[bool]) -> None:
        self._hidden = hidden
        self._weight = weight.to(hidden.dtype)
        self._bias = None if bias is None else bias.to(hidden.dtype)
        self._rescaling = chunks.rescaling
        self.chunks = [slice(first, first + chunks.tokens) for first in range(0, max(1, len(hidden)), chunks.tokens)]
        pairs = zip((hidden, weight, bias), needed, strict=True)
        self.gradients = [torch.zeros_like(tensor) if is_needed else None for tensor, is_needed in pairs]

    def compute_logits(self, rows: slice) -> Tensor:
        """Return the rescaled logits of a chunk."""
        return self._rescaling.rescaled(linear(self._hidden[rows], self._weight, self._bias))

    def add_gradients(
        self, rows: slice, logits: Tensor, columns: Tensor, top: Tensor, sum_exp: Tensor, grad_losses: Tensor
    ) -> None:
        """Add the gradients of a chunk, given the gradient of its losses."""
        grad_hidden, grad_weight, grad_bias = self.gradients
        gradient = _compute_logit_gradient(logits, columns, top, torch.stack([grad_losses / sum_exp, -grad_losses]))
        gradient = self._rescaling.backward_(gradient, logits)
        if grad_hidden is not None:
            grad_hidden[rows] = gradient @ self._weight
        if grad_weight is not None and grad_weight.dtype == gradient.dtype:
            grad_weight.addmm_(gradient.T, self._hidden[rows])
        elif grad_weight is not None:
            grad_weight += gradient.T @ self._hidden[rows]
        if grad_bias is not None:
            grad_bias += gradient.sum(0)


class _OfHidden(torch.autograd.Function):
    """Computes the losses, shape (N,), from hidden states of shape (N, W)."""

    @staticmethod
    @override
    def forward(
        ctx: Any,
        hidden: Tensor,
        weight: Tensor,
        bias: Tensor | None,
        targets: Tensor,
        split: FeatureSplit | None,
        chunks: LossChunks,
    ) -> Tensor:
        needed = [is_needed and chunks.early_gradients for is_needed in ctx.needs_input_grad[:3]]  # early gradients
        head = _Head(hidden, weight, bias, chunks, needed)
        columns = _locate_targets(targets, split)
        wide_dtype = _widen_dtype(hidden)
        counted = (targets != IGNORED).to(wide_dtype)  # 1 for each token that counts in the loss, else 0
        parts = []
        for rows in head.chunks:
            logits = head.compute_logits(rows)
            top = _find_top_logit(logits, chunks.in_float32)
            target_logit = _pick_targets(logits, columns[rows]).to(wide_dtype)
            sum_exp = (logits - top[:, None]).exp_().sum(1, dtype=wide_dtype)
            if any(needed):  # a chunk's gradient needs the sums of all ranks now
                top, sum_exp, target_logit = _combine_ranks(top, sum_exp, target_logit, split)
                head.add_gradients(rows, logits, columns[rows], top, sum_exp, counted[rows])
            parts.append((top, sum_exp, target_logit))
            del logits  # free the logits before the next chunk's are computed
        top, sum_exp, target_logit = map(torch.cat, zip(*parts, strict=True))
        if not any(needed):  # the ranks combine their sums once, for all chunks
            top, sum_exp, target_logit = _combine_ranks(top, sum_exp, target_logit, split)
        ctx.chunks = chunks
        ctx.gradients = head.gradients if any(needed) else None
        ctx.save_for_backward(hidden, weight, bias, columns, top, sum_exp, counted.sum().clamp(min=1))
        return sum_exp.log() + top - target_logit

    @staticmethod
    @override
    def backward(ctx: Any, grad_losses: Tensor) -> tuple[Tensor | None, ...]:
        hidden, weight, bias, columns, top, sum_exp, count = ctx.saved_tensors
        gradients = ctx.gradients
        ctx.gradients = None  # they are scaled in place, so a second backward pass computes them again
        if gradients is not None:  # the forward pass has computed them for a gradient of 1 at each counted token
            factor = grad_losses.sum() / count  # the true gradient, which is equal for all counted tokens
            return *(None if gradient is None else gradient.mul_(factor) for gradient in gradients), None, None, None
        head = _Head(hidden, weight, bias, ctx.chunks, ctx.needs_input_grad[:3])
        for rows in head.chunks:
            head.add_gradients(
                rows, head.compute_logits(rows), columns[rows], top[rows], sum_exp[rows], grad_losses[rows]
            )
        return *head.gradients, None, None, None
