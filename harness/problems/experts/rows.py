"""Copies tokens into rows sorted by destination, and sums the rows per token. Each is the other's backward pass."""

from typing import Any, override

import torch


def sorted_choices(destinations: torch.Tensor, num_destinations: int) -> tuple[torch.Tensor, torch.Tensor]:
    """Return the flat indices of the choices, sorted by destination, and the number of choices per destination.

    Args:
        destinations: each choice's destination, shape (tokens, choices); `num_destinations` for a choice that goes
            nowhere, and so comes last.

    >>> sorted_choices(torch.tensor([[1, 2], [0, 1]]), 2)
    (tensor([2, 0, 3, 1]), tensor([1, 2]))
    """
    flat = destinations.flatten()
    counts = flat.new_zeros(num_destinations + 1).scatter_add_(0, flat, torch.ones_like(flat))
    return flat.argsort(stable=True), counts[:-1]


def copied(tokens: torch.Tensor, sources: torch.Tensor) -> torch.Tensor:
    """Return a copy of the token at each index in `sources`."""
    return _Moved.apply(tokens, sources, len(tokens), False)  # adds=False


def added_up(rows: torch.Tensor, sources: torch.Tensor, num_tokens: int) -> torch.Tensor:
    """Return the sum of each token's rows. Unlike `index_add`, this does not save the rows for the backward pass."""
    return _Moved.apply(rows, sources, num_tokens, True)  # adds=True


def _copy_or_add_rows(tensor: torch.Tensor, sources: torch.Tensor, num_tokens: int, adds: bool) -> torch.Tensor:
    if adds:
        return tensor.new_zeros(num_tokens, *tensor.shape[1:]).index_add_(0, sources, tensor)
    return tensor.index_select(0, sources)


class _Moved(torch.autograd.Function):
    @staticmethod
    @override
    def forward(ctx: Any, tensor: torch.Tensor, sources: torch.Tensor, num_tokens: int, adds: bool) -> torch.Tensor:
        ctx.save_for_backward(sources)
        ctx.backward_move = num_tokens, not adds  # the gradient of copying is adding, and the other way round
        return _copy_or_add_rows(tensor, sources, num_tokens, adds)

    @staticmethod
    @override
    def backward(ctx: Any, gradient: torch.Tensor) -> tuple[torch.Tensor, None, None, None]:
        return _copy_or_add_rows(gradient, ctx.saved_tensors[0], *ctx.backward_move), None, None, None
