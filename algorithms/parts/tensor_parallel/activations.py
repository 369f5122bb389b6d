"""The collectives of tensor parallelism: on activations in the forward pass, on gradients in the backward pass.

                            forward           backward
    enter                   -                 sum                f of Shoeybi et al., arXiv:1909.08053, figure 3
    leave                   sum               -                  g
    enter, sequence         gather            reduce-scatter     g of Korthikanti et al., arXiv:2205.05198, figure 5
    leave, sequence         reduce-scatter    gather             g bar
    cut_positions           cut               gather
    join_positions          gather            cut

A sum is an all-reduce. All collectives are called through torch.distributed, which works for fake tensors too.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, override

import torch
import torch.distributed as dist
from torch.nn.functional import linear

POSITIONS = 1  # the sequence dimension of an activation of shape (samples, positions, features)

Move = Callable[[torch.Tensor], torch.Tensor]  # an entry of the table above, such as a sum or a gather


class TensorGroup:
    """The collectives on activations within a tensor-parallel group, with their backward passes.

    Args:
        group: the workers that split layers.
        by_position: whether to use sequence parallelism.
    """

    sequence_parallel = False  # whether activations outside of split layers are sharded along the sequence dimension
    pieces = 0  # the number of chunks of a collective that overlaps matmuls; 0 for no overlap

    def __init__(self, group: dist.ProcessGroup, by_position: bool) -> None:
        self.group = group
        self.sequence_parallel = by_position
        self.size = dist.get_world_size(group)
        self.rank = dist.get_rank(group)
        self._entered: list[tuple[torch.Tensor, int, Any]] = []  # the cache of `once_for`: (input, its version, result)

    def column(self, x: torch.Tensor, weight: torch.Tensor, bias: torch.Tensor | None) -> torch.Tensor:
        """Return this rank's output features of a linear layer."""
        return linear(self.enter(x), weight, bias)

    def row(self, x: torch.Tensor, weight: torch.Tensor) -> torch.Tensor:
        """Return all output features of a linear layer, given this rank's input features."""
        # Activation checkpointing may end its recomputation at this matmul, and then `leave` never frees the cache.
        self.forget()
        return self.leave(linear(x, weight))

    def enter(self, x: torch.Tensor) -> torch.Tensor:
        """Return the input of a column-parallel layer, all-gathered if it is sharded along the sequence."""
        if self.sequence_parallel:
            return self.once_for(x, lambda tensor: _communicate(tensor, self.all_positions, self.scatter))
        return self.once_for(x, lambda tensor: _communicate(tensor, _identity, self.sum))

    def once_for[Entered](self, x: torch.Tensor, enter: Callable[[torch.Tensor], Entered]) -> Entered:
        """Return `enter(x)`, which is computed once for successive layers that take the same tensor."""
        for cached_input, version, cached_result in self._entered:
            if cached_input is x and version == x._version:  # a write in place raises a tensor's version
                return cached_result
        result = enter(x)
        # Query, key and value share one input, but LoRA enters other tensors between them. So cache the last three.
        self._entered = [*self._entered[-2:], (x, x._version, result)]
        return result

    def leave(self, y: torch.Tensor) -> torch.Tensor:
        """Return the output of a row-parallel layer, by an all-reduce or reduce-scatter of the partial sums."""
        self.forget()
        if self.sequence_parallel:
            return _communicate(y, self.scatter, self.all_positions)
        return _communicate(y, self.sum, _identity)

    def forget(self) -> None:
        """Free the inputs that `enter` has cached, once no further layer needs them."""
        self._entered.clear()

    def cut_positions(self, x: torch.Tensor) -> torch.Tensor:
        """Shard a replicated tensor along the sequence dimension."""
        return _communicate(x, self.own_positions, self.all_positions)

    def join_positions(self, x: torch.Tensor) -> torch.Tensor:
        """All-gather a tensor along the sequence dimension."""
        return _communicate(x, self.all_positions, self.own_positions)

    def join_features(self, x: torch.Tensor) -> torch.Tensor:
        """All-gather a tensor along its last dimension."""
        last = x.dim() - 1
        return _communicate(x, partial(self.gather, dim=last), partial(self.cut, dim=last))

    def sum(self, x: torch.Tensor) -> torch.Tensor:
        """All-reduce a tensor in place. The tensor is a matmul's result or its gradient, which nothing else reads."""
        x = x.contiguous()
        dist.all_reduce(x, group=self.group)
        return x

    def largest(self, x: torch.Tensor) -> torch.Tensor:
        """Return the maximum over all workers, in place."""
        dist.all_reduce(x, dist.ReduceOp.MAX, group=self.group)
        return x

    def all_positions(self, x: torch.Tensor) -> torch.Tensor:
        """All-gather along the sequence dimension, outside of autograd."""
        return self.gather(x)

    def own_positions(self, x: torch.Tensor) -> torch.Tensor:
        """Return this worker's shard along the sequence dimension, outside of autograd."""
        return self.cut(x)

    def gather(self, x: torch.Tensor, dim: int = POSITIONS) -> torch.Tensor:
        """Return all workers' shards, joined along a dimension >= 0."""
        parts = x.new_empty((self.size * len(x), *x.shape[1:]))  # gloo does not accept an extra leading dimension
        dist.all_gather_single(parts, x.contiguous(), self.group)
        by_rank = parts.unflatten(0, (self.size, -1))  # (ranks, *x.shape)
        return by_rank.movedim(0, dim).flatten(dim, dim + 1)  # the shape of x, with `dim` longer by the factor `size`

    def scatter(self, x: torch.Tensor) -> torch.Tensor:
        """Reduce-scatter a tensor along the sequence dimension."""
        by_rank = x.unflatten(POSITIONS, (self.size, -1)).movedim(POSITIONS, 0)  # (ranks, *the shape of a shard)
        parts = by_rank.flatten(0, 1).contiguous()  # the collective gives each rank one chunk of the first dimension
        shard = parts.new_empty((len(x), *parts.shape[1:]))
        dist.reduce_scatter_single(shard, parts, group=self.group)
        return shard

    def cut(self, x: torch.Tensor, dim: int = POSITIONS) -> torch.Tensor:
        """Return this worker's shard along a dimension."""
        return x.chunk(self.size, dim)[self.rank].contiguous()


class Features:
    """Describes to a problem's loss how the last dimension is split among a group's workers (`FeatureSplit`).

    Args:
        size: the number of features per worker; the last worker may have fewer.
    """

    def __init__(self, exchange: TensorGroup, size: int) -> None:
        self._group = exchange
        self.first = size * exchange.rank

    def sum(self, parts: torch.Tensor) -> torch.Tensor:
        """Return the sum over all workers of the group, differentiably."""
        return _communicate(parts, self._group.sum, _identity)

    def largest(self, values: torch.Tensor) -> torch.Tensor:
        """Return the maximum over all workers of the group."""
        return self._group.largest(values)


class _Communicate(torch.autograd.Function):  # applies one collective to an activation, and another to its gradient
    @staticmethod
    @override
    def forward(ctx: Any, x: torch.Tensor, in_forward: Move, in_backward: Move) -> torch.Tensor:
        ctx.in_backward = in_backward
        ctx.set_materialize_grads(False)
        output = in_forward(x)
        if output is x:
            ctx.mark_dirty(x)  # summed in place
        return output

    @staticmethod
    @override
    def backward(ctx: Any, gradient: torch.Tensor | None) -> tuple[torch.Tensor | None, None, None]:
        return None if gradient is None else ctx.in_backward(gradient), None, None


def _communicate(x: torch.Tensor, in_forward: Move, in_backward: Move) -> torch.Tensor:
    output: torch.Tensor = _Communicate.apply(x, in_forward, in_backward)
    return output


def _identity(x: torch.Tensor) -> torch.Tensor:
    return x.view_as(x)  # a new view, since `_Communicate` marks `x` as changed in place if it gets `x` itself back
