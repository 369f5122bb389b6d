"""The activations and gradients that float8 matmuls take, and their collectives under tensor parallelism.

With one scale for a matrix, sequence parallelism all-gathers float8, after an all-reduce of the largest magnitude. With
other scales it gathers first and casts afterwards, as torchao does. Sums are never in float8.
"""

from collections.abc import Callable, Iterator, Sequence
from math import gcd
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from algorithms.parts.float8.recipes import Cast, ScalingRecipe, largest_of
from algorithms.parts.tensor_parallel.activations import TensorGroup


class Operand:
    """A matrix of shape (tokens, features), which is cast when a matmul first needs it.

    Args:
        matrix: the values, or their tensorwise cast.
        arriving: the all-gathers in flight, one for each equal range of rows.
    """

    def __init__(
        self, recipe: ScalingRecipe, dtype: torch.dtype, matrix: Tensor | Cast, arriving: Sequence[Any] = ()
    ) -> None:
        self._recipe = recipe
        self._dtype = dtype
        self._arriving = list(arriving)
        self._matrix = recipe.cast(matrix, dtype) if recipe.is_tensorwise and isinstance(matrix, Tensor) else matrix
        self.num_pieces = max(1, len(arriving))  # the number of ranges of rows
        self._pieces = list[Cast]()  # the casts of the ranges that have been requested so far
        self._transposed: Cast | None = None

    def piece(self, number: int) -> Cast:
        """Wait for a range of rows, and return it cast for a matmul over features. Request the ranges in order."""
        if number == len(self._pieces):  # this is the first request for the range
            self._wait(number + 1)
            if isinstance(self._matrix, Cast):
                self._pieces.append(self._matrix.piece(number, self.num_pieces))
            else:
                self._pieces.append(self._recipe.cast(self._matrix.tensor_split(self.num_pieces)[number], self._dtype))
        return self._pieces[number]

    def times(self, multiply: Callable[[Cast], Tensor]) -> Tensor:
        """Apply `multiply` to each range of rows as soon as it has arrived, and concatenate the results."""
        products = [multiply(self.piece(number)) for number in range(self.num_pieces)]
        return products[0] if len(products) == 1 else torch.cat(products)

    def transposed(self) -> Cast:
        """Return the transposed cast, for a matmul that sums over tokens."""
        if self._transposed is None:
            self._wait(self.num_pieces)
            whole = self._matrix
            cast = whole.transposed() if isinstance(whole, Cast) else self._recipe.cast(whole.mT, self._dtype)
            self._transposed = cast.padded()
        return self._transposed

    def _wait(self, count: int) -> None:
        """Wait until the first `count` ranges have arrived."""
        may_remain = self.num_pieces - count  # `_arriving` holds the all-gathers that nobody has waited for, in order
        while len(self._arriving) > may_remain:
            self._arriving.pop(0).wait()


class OperandExchange:
    """The collectives on one activation of a tensor-parallel group, with rows in the order of `overlap.py`.

    Args:
        own: the shape of a rank's part of the activation, (samples, positions, ...).

    Attributes:
        own, whole: the shape without the feature dimension, of a rank's part and of the gathered activation.
        num_pieces: the number of row ranges that are sent one after the other.
    """

    def __init__(self, recipe: ScalingRecipe, group: TensorGroup, own: Sequence[int]) -> None:
        self._recipe = recipe
        self._group = group
        self.own = tuple(own[:-1])
        self._sums = list[Any]()  # the collectives that `begin_sum` has started, and `finish_sum` waits for
        self.whole = self.own
        self.num_pieces = 1
        if group.sequence_parallel:
            self.whole = own[0], own[1] * group.size, *own[2:-1]  # (samples, the positions of all ranks, ...)
            self.num_pieces = gcd(group.pieces or 1, own[0] * own[1])  # the pieces must divide a rank's tokens evenly

    def packed(self, own: Tensor, dtype: torch.dtype) -> Sequence[Tensor]:
        """Return a rank's input to an all-gather: its matrix, or a cast with a scale that all ranks share."""
        matrix = own.reshape(-1, own.shape[-1])
        recipe = self._recipe
        if not recipe.is_tensorwise:
            return (matrix.contiguous(),)
        factor = recipe.factors(self._group.largest(largest_of(matrix, (0, 1))), dtype)  # from the largest of all ranks
        return recipe.cast_by(matrix, factor, dtype)

    def gathered(self, packed: Sequence[Tensor], dtype: torch.dtype) -> Operand:
        """Start an all-gather of the result of `packed`."""
        local, *scale = packed  # there is a scale only if the matrix is in float8 already
        group = self._group
        arriving = []
        local = local.view(torch.uint8) if scale else local  # gloo does not support float8
        if group.pieces:  # collectives overlap matmuls, so each piece is gathered asynchronously
            whole = local.new_empty((group.size * len(local), local.shape[1]))
            for piece, part in zip(whole.chunk(self.num_pieces), local.chunk(self.num_pieces), strict=True):
                arriving.append(dist.all_gather_single(piece, part, group.group, async_op=True))
        else:
            whole = group.all_positions(local.view(*self.own, -1)).reshape(-1, local.shape[1])
        return Operand(self._recipe, dtype, Cast(whole.view(dtype), *scale) if scale else whole, arriving)

    def begin_sum(self, terms: Iterator[Tensor]) -> Tensor:
        """Begin to sum `terms`, the pieces of a matrix, over ranks. Return the tensor for this rank's result."""
        group = self._group
        term = next(terms).contiguous()  # `terms` may be lazy, so a piece is computed while the one before it is summed
        if not group.pieces:  # nothing overlaps, so there is one term, and one blocking collective
            return (group.scatter if group.sequence_parallel else group.sum)(term.view(*self.whole, -1))
        if not group.sequence_parallel:  # there is one term, and every rank needs all of its sum
            self._sums.append(dist.all_reduce(term, group=group.group, async_op=True))
            return term.view(*self.whole, -1)
        local = term.new_empty((*self.own, term.shape[-1]))  # this rank's positions of the sum, filled piece by piece
        for number, part in enumerate(local.view(-1, local.shape[-1]).chunk(self.num_pieces)):
            if number > 0:
                term = next(terms).contiguous()
            self._sums.append(dist.reduce_scatter_single(part, term, group=group.group, async_op=True))
        return local

    def finish_sum(self, own: Tensor) -> Tensor:
        """Return the result of `begin_sum` once it is complete."""
        while self._sums:
            self._sums.pop(0).wait()
        return own
