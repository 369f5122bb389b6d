"""The trainable parameters of a model as one flat vector, so that one tensor is averaged, shared and sent, not many.

Frozen parameters and buffers stay where they are, and a tied parameter is in the vector once.
"""

from collections.abc import Sequence

import torch
from torch import nn
from torch.utils.weak import WeakTensorKeyDictionary

from algorithms.parts.step.guard import guard_parameters_, new_gradient, release_parameters_
from harness.state.parameters import Slot, flat_parameters, layout_of, trainable

__all__ = ["flat_parameters", "flatten_", "layout_behind"]

_layouts = WeakTensorKeyDictionary()  # the layout of each flat gradient


def flatten_(
    model: nn.Module,
    weights: torch.Tensor | None = None,
    gradient: torch.Tensor | None = None,
    layout: Sequence[Slot] | None = None,
    *,
    guard: bool = True,
) -> tuple[torch.Tensor, torch.Tensor]:
    """Make the trainable parameters of `model` and their gradients views into two flat vectors.

    `backward()` then adds to the flat gradient, which the caller sets to zero once in each step: in place, or by
    `zero_grad()` of the model or of a torch optimizer.

    Args:
        weights: the vector to use, shape (parameters,), whose values the model takes on; None to copy the model's
            parameters into a new vector.
        gradient: the vector to use for gradients; None for new zeros.
        layout: the slot of each trainable parameter; None for consecutive slots. Pass a layout if the vectors are
            padded.
        guard: whether hooks restore the gradient views after `zero_grad()`, and refuse a replaced `grad` or `data`
            (`parts/step/guard.py`). They cost microseconds per parameter and step.

    Returns:
        weights and gradient, shape (parameters,) each.
    """
    weights = flat_parameters(model) if weights is None else weights
    if gradient is None:
        gradient = new_gradient(weights) if guard else torch.zeros_like(weights)
    _layouts[gradient] = layout = layout_of(model, len(weights)) if layout is None else layout
    parameters = list(trainable(model).values())
    release_parameters_(parameters)
    for slot, parameter in zip(layout, parameters, strict=True):
        parameter.data = weights[slot.start : slot.stop].view_as(parameter)
        # `.data` gives each gradient its own version counter, which shows whether a backward pass has written to it.
        parameter.grad = gradient[slot.start : slot.stop].view_as(parameter).data
    if guard:
        guard_parameters_(model, parameters, gradient, layout)
    return weights, gradient


def layout_behind(gradient: torch.Tensor) -> Sequence[Slot]:
    """Return the layout of a gradient that `flatten_` has returned. Any other vector counts as one parameter."""
    return _layouts.get(gradient, [Slot("", gradient.shape, 0, len(gradient))])
