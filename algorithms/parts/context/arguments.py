"""Slices a block's arguments to a rank's chunks of the sequence, and gives modules that rank's positions.

A block takes a tensor of shape (batch, positions, width) first, and returns one. Its other arguments are cut along the
dimension that has the length of the sequence, as the angles of rotary positions must be. Masks stay whole. These are
tensors of booleans, tensors of shape (..., ..., 1 or length, length), and keyword arguments with `mask` in their name.

A module inside a block that numbers positions itself does so by its attribute `positions_of`, which is replaced:

    class Attention(nn.Module):
        positions_of = staticmethod(torch.arange)

        def forward(self, x):
            angles = self.angles[self.positions_of(x.shape[1], device=x.device)]  # not self.angles[: x.shape[1]]
"""

from collections.abc import Iterable
from typing import Any

import torch
from torch import Tensor, nn

from algorithms.parts.context.chunks import Chunks
from harness.environment.torch_private import tree_map_only
from harness.problems.structure.chain import Arguments

POSITIONS = "positions_of"  # the attribute of a module that numbers positions itself


def find_positioned_modules(modules: Iterable[nn.Module]) -> list[nn.Module]:
    """Return the modules that have the attribute `positions_of`."""
    return [module for module in modules if hasattr(type(module), POSITIONS) or POSITIONS in vars(module)]


def cut_arguments(arguments: Arguments, chunks: Chunks, length: int) -> Arguments:
    """Slice a block's extra arguments that have `length` positions to this rank's chunks. Masks are not sliced."""

    def cut(tensor: Tensor) -> Tensor:
        has_mask_shape = tensor.dim() == 4 and tensor.shape[2:] in ((1, length), (length, length))
        dims_of_length = [dim for dim, size in enumerate(tensor.shape) if size == length]
        if tensor.dtype == torch.bool or has_mask_shape or not dims_of_length:
            return tensor
        # Another dimension may have that size by chance. Positions usually follow the batch, in dimension 1. A table of
        # shape (positions, features), such as that of rotary angles, has no batch, so its positions come first.
        is_table = tensor.dim() == 2 and (tensor.is_floating_point() or tensor.is_complex())
        return chunks.cut(tensor, dim=1 if 1 in dims_of_length and not is_table else dims_of_length[0])

    def cut_keyword(name: str, value: Any) -> Any:
        return value if "mask" in name else tree_map_only(Tensor, cut, value)

    args, kwargs = arguments
    return tree_map_only(Tensor, cut, args), {name: cut_keyword(name, value) for name, value in kwargs.items()}


def hidden_of(output: Any) -> Any:
    """Return the hidden states among the outputs of a block."""
    return output[0] if type(output) in (tuple, list) and output else output


def with_hidden(output: Any, hidden: Tensor) -> Any:
    """Return the outputs of a block with their hidden states replaced."""
    return type(output)([hidden, *output[1:]]) if type(output) in (tuple, list) else hidden
