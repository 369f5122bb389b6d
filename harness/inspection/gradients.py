"""Backward passes for dry runs, which never hold the gradients of a whole model at once."""

from collections.abc import Iterable
from contextlib import ExitStack
from functools import partial
from typing import Any

import torch
from torch import nn

from harness.environment.dispatch_mode import DispatchMode
from harness.state.parameters import trainable

COMPARED = 2**14  # how many elements of each gradient the dry runs compare


def backward_without_memory(model: nn.Module, losses: Iterable[torch.Tensor], kept: int = 0) -> dict[str, torch.Tensor]:
    """Run the backward passes of some losses, and free each gradient as soon as it is computed.

    Returns:
        for each parameter that got a gradient, at most `kept` evenly spaced elements of its summed gradient.
    """
    sampled: dict[str, torch.Tensor] = {}

    def take(name: str, parameter: nn.Parameter) -> None:
        if (gradient := parameter.grad) is None:  # a custom autograd function has returned no gradient
            return
        elements = gradient.to_dense().flatten()[:: 1 + parameter.numel() // kept].clone() if kept else torch.empty(0)
        sampled[name] = sampled[name] + elements if name in sampled else elements
        parameter.grad = None

    model.zero_grad()
    with ExitStack() as hooks:
        for name, parameter in trainable(model).items():
            hooks.enter_context(parameter.register_post_accumulate_grad_hook(partial(take, name)))
        for loss in losses:
            loss.backward()
    return sampled


class Differentiation(DispatchMode):
    """Detects whether a forward pass computes derivatives itself, as a gradient penalty does."""

    supports_higher_order_operators = True
    was_seen = False

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        # torch has a graph task only during a backward pass, and a level only during forward-mode differentiation.
        self.was_seen |= torch._C._current_graph_task_id() != -1 or torch.autograd.forward_ad._current_level >= 0
        return func(*args, **(kwargs or {}))
