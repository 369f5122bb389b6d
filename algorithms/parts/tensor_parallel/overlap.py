"""Tensor parallelism whose collectives run while matmuls compute, as in Megatron-LM.

In the backward pass of column-parallel layers, the gradient of their input is all-reduced while their weight gradients
are computed. With sequence parallelism they keep only this rank's positions of the input, and gather them again while
the gradient of the input is computed (Korthikanti et al., arXiv:2205.05198, section 4.2.2).

The other collectives of sequence parallelism have no independent work to overlap. They overlap if the sequence is cut
into pieces: one piece is in flight while another is multiplied (Wang et al., ASPLOS 2023; Megatron-LM's
`tp_comm_overlap`, torchtitan's async tensor parallelism). We deviate in that each piece is sent by a collective, where
these libraries use copies between GPUs.

Outside of split layers each position is computed independently, so a rank may hold any positions. Here a rank holds a
run of consecutive positions of each piece of the flattened batch, in a tensor of shape (samples, positions / ranks,
features). No collective then needs a copy.

The backward pass of column-parallel layers runs four autograd nodes in turn. `_Column` computes the gradient of the
input, and starts to gather a sharded input again. `_Begin` starts to sum that gradient over the ranks. While the sum is
in flight, `_WeightGradient` computes the gradient of the weight. `_WaitForReduction` then waits for the sum.
"""

# C: pieces, T: ranks, P: positions of one piece on one rank, F: features

from math import gcd
from typing import Any, override

import torch
import torch.distributed as dist
from torch import Tensor
from torch.nn.functional import linear

from algorithms.parts.tensor_parallel.activations import TensorGroup

# The number of chunks of a sequence. More hide more communication, but make matmuls and collectives less efficient.
PIECES = 4


class OverlappingGroup(TensorGroup):
    """A tensor-parallel group whose linear layers overlap their collectives.

    Args:
        pieces: the largest number of pieces into which a rank's positions are cut.
    """

    def __init__(self, group: dist.ProcessGroup, sequence_parallel: bool, pieces: int) -> None:
        super().__init__(group, sequence_parallel)
        self.pieces = pieces

    @override
    def column(self, x: Tensor, weight: Tensor, bias: Tensor | None) -> Tensor:
        inside, shard, shared = self.once_for(x, self._enter_early)
        weight = cast_like_autocast(weight)
        bias = None if bias is None else cast_like_autocast(bias)
        later = None  # a placeholder, through which the output's gradient reaches `_WeightGradient`
        if weight.requires_grad and torch.is_grad_enabled():
            later = _WeightGradient.apply(weight, shard, shared, (*inside.shape[:-1], len(weight)))
            run_after(later, inside, 1)
        y = _Column.apply(inside, weight.detach(), bias, later, None if later is None else shard, shared)
        return y.view(len(x), -1, *y.shape[3:]) if self.sequence_parallel else y

    @override
    def row(self, x: Tensor, weight: Tensor) -> Tensor:
        if not self.sequence_parallel:
            return super().row(x, weight)
        self.forget()
        shard = _Row.apply(self._cut_whole(cast_like_autocast(x)), cast_like_autocast(weight), _InFlight(self))
        return shard.view(len(x), -1, *shard.shape[2:])

    @override
    def all_positions(self, x: Tensor) -> Tensor:
        shared = _InFlight(self)
        whole = shared.gather(self._cut_shard(x))
        _finish(shared.gathers)
        return whole.view(len(x), -1, *x.shape[2:]).detach()

    @override
    def own_positions(self, x: Tensor) -> Tensor:
        return self._cut_whole(x)[:, self.rank].contiguous().view(len(x), -1, *x.shape[2:]).detach()

    @override
    def scatter(self, x: Tensor) -> Tensor:
        shared = _InFlight(self)
        shard = x.new_empty((len(x), x.shape[1] // self.size, *x.shape[2:]))
        for part, terms in zip(self._cut_shard(shard), self._cut_whole(x), strict=True):
            shared.scatter(part, terms)
        _finish(shared.sums)
        return shard

    def _cut_shard(self, x: Tensor) -> Tensor:
        """Return this rank's positions in shape (C, P, F)."""
        return x.contiguous().view(gcd(self.pieces, len(x) * x.shape[1]), -1, *x.shape[2:])

    def _cut_whole(self, x: Tensor) -> Tensor:
        """Return all positions in shape (C, T, P, F)."""
        return x.contiguous().view(gcd(self.pieces, len(x) * x.shape[1] // self.size), self.size, -1, *x.shape[2:])

    def _enter_early(self, x: Tensor) -> tuple[Tensor, Tensor, _InFlight]:
        """Return the layers' whole input, whose all-gather may be in flight, this rank's shard, and the collectives."""
        shard = cast_like_autocast(x)
        shared = _InFlight(self)
        if self.sequence_parallel:
            shard = self._cut_shard(shard)
        waited = _WaitForReduction.apply(shard, shared)
        inside = _Begin.apply(waited, shared)
        run_after(waited, inside, 2)
        return inside, shard.detach(), shared


class _InFlight:
    """The collectives in flight for the layers that share one input.

    Attributes:
        gathers: the all-gathers of pieces that have not been waited for.
        sums: the reductions that have not been waited for.
        regathered: the whole input, kept from its all-gather in the backward pass until the last weight gradient.
        weights: the number of weight gradients that still need the input.
    """

    def __init__(self, group: TensorGroup) -> None:
        self.group = group
        self.weights = 0
        self.gathers: list[Any] = []
        self.sums: list[Any] = []
        self.regathered: Tensor | None = None

    def gather(self, shard: Tensor) -> Tensor:
        """Start an all-gather of shape (C, P, F) into (C, T, P, F)."""
        whole = shard.new_empty((len(shard), self.group.size, *shard.shape[1:]))
        for piece, part in zip(whole, shard, strict=True):
            self.gathers.append(dist.all_gather_single(piece.flatten(0, 1), part, self.group.group, async_op=True))
        return whole

    def scatter(self, shard: Tensor, terms: Tensor) -> None:
        """Start a reduce-scatter of shape (T, P, F) into this rank's (P, F)."""
        self.sums.append(dist.reduce_scatter_single(shard, terms.flatten(0, 1), group=self.group.group, async_op=True))

    def multiply(self, whole: Tensor, weight: Tensor, bias: Tensor | None = None) -> Tensor:
        """Apply `linear` to the result of `gather`, to each piece as soon as it has arrived."""
        if len(self.gathers) < 2:
            _finish(self.gathers)
            # The result must not be a view, so that in-place operators may change it.
            return linear(whole, weight, bias).detach()
        outputs = []
        for piece in whole:
            self.gathers.pop(0).wait()
            outputs.append(linear(piece, weight, bias))
        return torch.stack(outputs)

    def regather(self, shard: Tensor) -> Tensor:
        """Return the whole input for the backward pass. Its all-gather may still be in flight."""
        if self.regathered is None:
            self.regathered = self.gather(shard) if self.group.sequence_parallel else shard
        return self.regathered


class _WaitForReduction(torch.autograd.Function):
    """In the backward pass, waits for the reduction that `_Begin` has started."""

    @staticmethod
    @override
    def forward(ctx: Any, shard: Tensor, shared: _InFlight) -> Tensor:
        ctx.shared = shared
        ctx.set_materialize_grads(False)
        return shard.view_as(shard)

    @staticmethod
    @override
    def backward(ctx: Any, gradient: Tensor | None) -> tuple[Tensor | None, None]:
        _finish(ctx.shared.sums)
        return gradient, None


class _Begin(torch.autograd.Function):
    """Starts the all-gather of column-parallel layers' input and, in the backward pass, the sum of its gradient."""

    @staticmethod
    @override
    def forward(ctx: Any, shard: Tensor, shared: _InFlight) -> Tensor:
        ctx.shared = shared
        ctx.set_materialize_grads(False)
        return shared.gather(shard) if shared.group.sequence_parallel else shard.view_as(shard)

    @staticmethod
    @override
    def backward(ctx: Any, gradient: Tensor | None) -> tuple[Tensor | None, None]:
        if gradient is None:
            return None, None
        shared = ctx.shared
        gradient = gradient.contiguous()
        if not shared.group.sequence_parallel:
            shared.sums.append(dist.all_reduce(gradient, group=shared.group.group, async_op=True))
            return gradient, None
        shard = gradient.new_empty((len(gradient), *gradient.shape[2:]))
        for part, terms in zip(shard, gradient, strict=True):
            shared.scatter(part, terms)
        return shard, None


class _Column(torch.autograd.Function):
    """A linear layer whose weight gradient is computed separately, by the `_WeightGradient` node behind `later`."""

    @staticmethod
    @override
    def forward(ctx: Any, x: Tensor, weight: Tensor, bias: Any, later: Any, shard: Any, shared: _InFlight) -> Tensor:
        ctx.shared = shared
        ctx.save_for_backward(weight, shard)
        ctx.set_materialize_grads(False)
        return shared.multiply(x, weight, bias)

    @staticmethod
    @override
    def backward(ctx: Any, gradient: Tensor | None) -> tuple[Tensor | None, ...]:
        if gradient is None:
            return (None,) * 6
        weight, shard = ctx.saved_tensors
        gradient = gradient.contiguous()
        needs = ctx.needs_input_grad  # for the arguments of `forward`: 0 is the input, and 2 is the bias
        if shard is not None:
            ctx.shared.regather(shard)
        grad_bias = gradient.reshape(-1, len(weight)).sum(0) if needs[2] else None
        return gradient @ weight if needs[0] else None, None, grad_bias, None if shard is None else gradient, None, None


class _WeightGradient(torch.autograd.Function):
    """Returns a placeholder shaped like a layer's output. Its backward pass computes the layer's weight gradient."""

    @staticmethod
    @override
    def forward(ctx: Any, weight: Tensor, shard: Tensor, shared: _InFlight, shape: tuple[int, ...]) -> Tensor:
        ctx.shared = shared
        ctx.save_for_backward(shard)
        ctx.set_materialize_grads(False)
        shared.weights += 1
        return weight.new_empty(()).expand(shape)

    @staticmethod
    @override
    def backward(ctx: Any, gradient: Tensor | None) -> tuple[Tensor | None, ...]:
        shared = ctx.shared
        grad_weight = None
        if gradient is not None:
            whole = shared.regather(*ctx.saved_tensors)
            _finish(shared.gathers)
            grad_weight = _compute_weight_gradient(gradient, whole)
        shared.weights -= 1
        if shared.weights <= 0:
            shared.regathered = None
        return grad_weight, None, None, None


class _Row(torch.autograd.Function):
    """A row-parallel layer with sequence parallelism, from shape (C, T, P, F) to (C, P, F)."""

    @staticmethod
    @override
    def forward(ctx: Any, x: Tensor, weight: Tensor, shared: _InFlight) -> Tensor:
        ctx.shared = shared
        ctx.save_for_backward(x if weight.requires_grad else None, weight)
        ctx.set_materialize_grads(False)
        shard = x.new_empty((len(x), *x.shape[2:-1], len(weight)))
        for part, piece in zip(shard, x, strict=True):
            shared.scatter(part, linear(piece, weight))
        _finish(shared.sums)
        return shard

    @staticmethod
    @override
    def backward(ctx: Any, gradient: Tensor | None) -> tuple[Tensor | None, ...]:
        if gradient is None:
            return None, None, None
        x, weight = ctx.saved_tensors
        shared = ctx.shared
        whole = shared.gather(gradient.contiguous())
        grad_input = shared.multiply(whole, weight.T) if ctx.needs_input_grad[0] else None
        _finish(shared.gathers)
        return grad_input, None if x is None else _compute_weight_gradient(whole, x), None


def _finish(works: list[Any]) -> None:
    while works:
        works.pop(0).wait()


def _compute_weight_gradient(gradient: Tensor, inputs: Tensor) -> Tensor:
    """Return the gradient of a linear layer's weight, shape (outputs, inputs)."""
    return gradient.reshape(-1, gradient.shape[-1]).T @ inputs.reshape(-1, inputs.shape[-1])


def cast_like_autocast(tensor: Tensor) -> Tensor:
    """Cast a tensor as autocast would for a matmul, so that the backward pass finds it in that dtype."""
    is_cast = torch.is_autocast_enabled(tensor.device.type) and tensor.dtype != torch.float64
    return tensor.to(torch.get_autocast_dtype(tensor.device.type)) if is_cast else tensor


def run_after(tensor: Tensor, first: Tensor, turns: int) -> None:
    """Put a tensor's backward node `turns` places after `first`'s. Autograd runs higher sequence numbers first."""
    # A private API; without it only the overlap is lost.
    if hasattr(tensor.grad_fn, "_set_sequence_nr") and first.grad_fn is not None:
        tensor.grad_fn._set_sequence_nr(max(0, first.grad_fn._sequence_nr() - turns))  # type: ignore[union-attr]
