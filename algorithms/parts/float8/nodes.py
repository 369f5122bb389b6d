"""Autograd nodes that keep the three matmuls of a linear layer separate.

    x       -> Deferred (gradient of x)      -+
                                              +-> Output (the forward matmul; casts the gradient of the output)
    weight  -> Deferred (gradient of weight) -+

All tensors are saved before the forward matmul, so a recomputation can stop there, as it does for torch's own linear
layer. Each gradient has its own node, which zero-bubble schedules and overlapping collectives need.
"""

from collections.abc import Callable, Sequence
from typing import Any, override

import torch
from torch import Tensor

from harness.errors import UserError


def make_placeholder(like: Tensor, shape: Sequence[int]) -> Tensor:
    """Return a tensor of the given shape that needs no memory and no kernel. Its values are meaningless."""
    return like.detach().as_strided(shape, [0] * len(shape))


class Deferred(torch.autograd.Function):
    """Returns the placeholder `like`. The gradient of `source` is `compute(the placeholder's gradient, *saved)`."""

    @staticmethod
    @override
    def forward(ctx: Any, source: Tensor, like: Tensor, compute: Callable[..., Tensor], saved: tuple) -> Tensor:
        ctx.compute = compute
        ctx.save_for_backward(*saved)
        ctx.set_materialize_grads(False)
        return like.detach()

    @staticmethod
    @override
    def backward(ctx: Any, gradient: Tensor | None) -> tuple[Tensor | None, None, None, None]:
        return None if gradient is None else ctx.compute(gradient, *ctx.saved_tensors), None, None, None


class Output(torch.autograd.Function):
    """Returns `compute()`. Its backward pass hands the gradient to `receive`, and then to the two `Deferred` nodes."""

    @staticmethod
    @override
    def forward(ctx: Any, _: Any, __: Any, compute: Callable[[], Tensor], receive: Callable[[Tensor], None]) -> Tensor:
        ctx.receive = receive
        ctx.set_materialize_grads(False)
        return compute().detach()  # the result must not be a view, so that in-place operators may change it

    @staticmethod
    @override
    def backward(ctx: Any, gradient: Tensor | None) -> tuple[Tensor | None, ...]:
        if torch.is_grad_enabled():
            raise UserError("algorithm.float8 has no gradients of gradients (create_graph=True): set it to false")
        if gradient is not None:
            ctx.receive(gradient)
        return tuple(gradient if needs else None for needs in ctx.needs_input_grad)
