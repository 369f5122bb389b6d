"""Casts a user's model to `problem.dtype`. Its buffers keep their dtype if the model can compute with them.

`model.bfloat16()` would round rotary frequencies, and stop a counter at 256. But a float32 table that is added to
activations makes the next layer fail. Only a pass through the model tells the two apart.
"""

import warnings
from collections.abc import Callable, Collection
from typing import Any, NamedTuple

import torch
from torch import nn

from harness.inspection.eager import eager
from harness.inspection.gradients import backward_without_memory
from harness.state.random_streams import forked_generators

# Methods of `nn.Module` that, unlike `to`, keep complex weights.
CASTS = {"bfloat16": "bfloat16", "float32": "float", "float64": "double"}
Kind = tuple[str, str]  # the class of a module, and the name of a buffer in it
_KEPT = ("kept buffers",)  # the key under which a `Caster` stores the kinds of buffers that keep their dtype


class _Buffer(NamedTuple):
    module: nn.Module
    name: str
    original: torch.Tensor  # the buffer before any cast

    @property
    def kind(self) -> Kind:
        return type(self.module).__qualname__, self.name


class Caster:
    """Casts new models of one problem. `decide` stores in `results` which of their buffers keep their dtype."""

    def __init__(self, dtype: str, results: dict[tuple, Any] | None = None) -> None:
        self._dtype = dtype
        self._results = {} if results is None else results

    @property
    def _kept(self) -> tuple[Kind, ...] | None:
        """The kinds of buffers that keep their dtype; None until `decide` has run."""
        return self._results.get(_KEPT)

    def cast_(self, model: nn.Module) -> nn.Module:
        """Cast the model to the dtype. Before `decide`, all of its floating-point buffers are cast too."""
        buffers = self._list_keepable_buffers(model)
        getattr(model, CASTS[self._dtype])()  # such as `model.bfloat16()`, which casts in place
        for buffer in buffers:
            if buffer.kind in (self._kept or ()):
                buffer.module._buffers[buffer.name] = buffer.original
        return model

    def is_undecided(self, model: nn.Module) -> bool:
        """Return whether `decide` has yet to be called for models like this new one."""
        return self._kept is None and bool(self._list_keepable_buffers(model))

    def decide(
        self,
        model: nn.Module,
        loss: Callable[[nn.Module], torch.Tensor],
        prepare_: Callable[[nn.Module], object] = lambda model: None,
    ) -> bool:
        """Find the buffers that can keep their dtype, by dry runs of a new model. The model is unusable afterwards.

        Args:
            prepare_: makes the model ready for passes, once it is cast.

        Returns:
            whether the model has completed a pass with the chosen dtypes.
        """
        buffers = self._list_keepable_buffers(model)
        prepare_(getattr(model, CASTS[self._dtype])())

        def trains_with(uncast: Collection[Kind]) -> bool:
            """Return whether the model trains if these kinds of buffers keep their dtype, and the others are cast."""
            for buffer in buffers:
                dtype = buffer.original.dtype if buffer.kind in uncast else getattr(torch, self._dtype)
                device = next(model.parameters()).device
                buffer.module._buffers[buffer.name] = buffer.original.to(device, dtype, copy=True)
            return _can_train(model, loss)

        kinds = dict.fromkeys(buffer.kind for buffer in buffers)
        uncast = set[Kind]()
        if trains_with(kinds):
            uncast.update(kinds)
        else:  # not all can keep their dtype, so find those that can, one kind at a time
            for kind in kinds:
                if trains_with({*uncast, kind}):
                    uncast.add(kind)
        self._results[_KEPT] = tuple(sorted(uncast))
        return bool(uncast) or trains_with(uncast)  # a kept kind proves a pass; without one, try with all buffers cast

    def _list_keepable_buffers(self, model: nn.Module) -> list[_Buffer]:
        """Return the buffers that a cast would round; if the parameters need no cast, all that a cast would change."""
        dtype = getattr(torch, self._dtype)
        has_dtype = all(weight.dtype == dtype for weight in model.parameters() if weight.is_floating_point())
        keepable = []
        for module in model.modules():
            for name, buffer in module.named_buffers(recurse=False, remove_duplicate=False):
                would_change = buffer.is_floating_point() and buffer.dtype != dtype and not nn.parameter.is_lazy(buffer)
                # A cast to a wider dtype rounds nothing. So a narrower buffer is cast whenever the parameters are.
                if would_change and (has_dtype or buffer.itemsize >= dtype.itemsize):
                    keepable.append(_Buffer(module, name, buffer))
        return keepable


def _can_train(model: nn.Module, loss: Callable[[nn.Module], torch.Tensor]) -> bool:
    try:
        with forked_generators(0), torch.enable_grad(), eager(), warnings.catch_warnings(action="ignore"):
            model.eval()
            loss(model)
            model.train()
            backward_without_memory(model, [loss(model)])
    except Exception:  # the user's code may raise anything; an error that no cast fixes is reported by a later check
        return False
    return True
