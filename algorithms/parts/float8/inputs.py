"""The input of float8 layers, cast and gathered once for all layers that read it, such as query, key and value."""

import weakref
from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor

from algorithms.parts.float8.nodes import Deferred, make_placeholder
from algorithms.parts.float8.operands import Operand, OperandExchange
from algorithms.parts.float8.recipes import E4M3, Cast, ScalingRecipe
from algorithms.parts.tensor_parallel.activations import TensorGroup
from algorithms.parts.tensor_parallel.overlap import cast_like_autocast, run_after


class Input:
    """The input of one or more float8 layers, with its casts.

    Args:
        group: the tensor-parallel group, for column-parallel layers.

    Attributes:
        tensor: a placeholder with the shape of the unsharded input, which receives the input's gradient.
        operand: the values of the input.
        overlaps: whether the reduction of the input's gradient overlaps the matmuls for the weight gradients.
        restorer: rebuilds an operand from `saved`. The backward pass may keep the restorer, but not this object.
    """

    def __init__(self, recipe: ScalingRecipe, x: Tensor, group: TensorGroup | None) -> None:
        x = cast_like_autocast(x)
        self._own = None  # this rank's positions, if only they are saved for the backward pass
        self.overlaps = group is not None and group.pieces > 0  # `pieces` is 0 if collectives overlap no matmuls
        values = x.detach()
        self.restorer = Restorer(None)
        exchange = None if group is None else OperandExchange(recipe, group, x.shape)
        if exchange and group and group.sequence_parallel:
            packed = exchange.packed(values, E4M3)
            self.operand = exchange.gathered(packed, E4M3)
            if group.pieces:
                self._own = packed
                self.restorer = Restorer(exchange)
        else:
            self.operand = Operand(recipe, E4M3, values.reshape(-1, x.shape[-1]))
        # Under tensor parallelism one node begins to sum the input's gradient, and another one waits for the sum.
        finish = exchange.finish_sum if exchange else _pass_gradient
        self.tensor = Deferred.apply(x, make_placeholder(x, x.shape), finish, ())
        if exchange:
            waited = self.tensor
            whole = make_placeholder(x, (*exchange.whole, x.shape[-1]))

            def begin(gradient: Tensor) -> Tensor:
                return exchange.begin_sum(iter(gradient.reshape(-1, gradient.shape[-1]).chunk(exchange.num_pieces)))

            self.tensor = Deferred.apply(waited, whole, begin, ())
            run_after(waited, self.tensor, 2)  # the weight gradients run in between (turn 1), and overlap the sum

    def saved(self) -> Sequence[Tensor]:
        """Return the tensors to save for the weight gradients: the transposed cast, or only this rank's positions."""
        return self.operand.transposed() if self._own is None else self._own


class Restorer:
    """Turns the result of `Input.saved` into the operand for the weight gradients.

    Args:
        exchange: all-gathers the input again; None if the whole input was saved.

    Attributes:
        gathers: whether the input has to be all-gathered again.
        weights: the number of weight gradients that still need the input.
    """

    def __init__(self, exchange: OperandExchange | None) -> None:
        self._exchange = exchange
        self.gathers = exchange is not None
        self.weights = 0
        self._gathered: Operand | None = None

    def begin(self, saved: Sequence[Tensor]) -> None:
        """Begin to all-gather the saved input again, unless the whole input was saved or the all-gather has begun."""
        if self._exchange and saved and self._gathered is None:
            self._gathered = self._exchange.gathered(saved, E4M3)

    def transposed(self, saved: Sequence[Tensor]) -> Cast:
        """Return the operand for the gradient of one weight."""
        self.begin(saved)
        cast = Cast(*saved) if self._gathered is None else self._gathered.transposed()
        self.weights -= 1
        if self.weights <= 0:
            self._gathered = None
        return cast


class LastInput:
    """Caches the `Input` of the latest float8 layer for the next layer, as long as the input tensor is alive."""

    def __init__(self) -> None:
        self._kept: tuple[Any, tuple, Input] | None = None  # a weak reference to the tensor, its key, and its `Input`
        self._readers: set[int] = set()  # the ids of the weights that have read the cached input

    def of(self, recipe: ScalingRecipe, x: Tensor, group: TensorGroup | None, reader: int = 0) -> Input:
        """Return the `Input` of a tensor.

        Args:
            reader: the id of the weight that asks. If it asks twice, a new pass has begun, and the cache is stale. The
                tensor may not show this: a pipeline stage receives each pass into it, which leaves its version as is.
        """
        key = x._version, group, torch.is_grad_enabled(), torch.is_autocast_enabled(x.device.type)
        cached = self._kept
        if cached is None or cached[0]() is not x or cached[1] != key or reader in self._readers:
            self._kept = cached = None  # free the old input before the new one is made
            self._kept = cached = weakref.ref(x, self._forget), key, Input(recipe, x, group)
            self._readers.clear()
        self._readers.add(reader)
        return cached[2]

    def _forget(self, _: object) -> None:
        self._kept = None


def _pass_gradient(gradient: Tensor) -> Tensor:
    return gradient
