"""Keeps parameters bound to the flat vectors of `flatten_`, for algorithms that use the module themselves.

`zero_grad()` sets `grad` to None. The next backward pass would then allocate new gradients, and the algorithm would go
on to average a flat gradient that nothing writes to. So a hook on each parameter binds such gradients again, zeroed,
before autograd adds to them. Their zeros are -0.0, by which `unused.py` marks an unused parameter. So a torch optimizer
skips a parameter that no worker has used since, as it does in plain PyTorch.

If the user replaces a `grad` or `data` by another tensor, the binding cannot be restored, and the guard raises an
error.
"""

import weakref
from collections.abc import Iterable, Iterator, Sequence
from functools import cache, partial
from typing import Any

import torch
from torch import nn
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook
from torch.utils.hooks import unserializable_hook
from torch.utils.weak import WeakTensorKeyDictionary

from algorithms.parts.step.unused import MARK, is_marked
from harness.errors import UserError
from harness.state.parameters import Slot

# If a loop zeroes gradients in place, `grad` is never None again, so torch skips unused parameters only in step 1.
# The guard notes such a loop in this attribute of the model. Checkpoints save it, so that a resumed run skips none.
_IN_PLACE = "_gradients_are_zeroed_in_place"
_guarded = WeakTensorKeyDictionary()  # maps a parameter to its guard, its index in the guard, and its hook's handle


def new_gradient(weights: torch.Tensor) -> torch.Tensor:
    """Return a new flat gradient for a guarded model: zeros that mark every parameter as unused."""
    return torch.full_like(weights, MARK)


def guard_parameters_(
    model: nn.Module, parameters: Sequence[nn.Parameter], gradient: torch.Tensor, layout: Sequence[Slot]
) -> None:
    """Guard parameters whose gradients have just become views into `gradient`."""
    _hook_optimizers()
    guard = _Guard(model, parameters, gradient, layout)
    for index, parameter in enumerate(parameters):
        hook = parameter.register_hook(unserializable_hook(partial(guard.before_accumulation, index)))
        _guarded[parameter] = guard, index, hook


def release_parameters_(parameters: Iterable[nn.Parameter]) -> None:
    """Stop guarding these parameters. Unguarded ones are ignored."""
    for parameter in parameters:
        if parameter in _guarded:
            _, _, hook = _guarded.pop(parameter)
            hook.remove()


class _Guard:
    """The hooks on one model's parameters. The guard holds weak references, so that it keeps no model in memory.

    In each step, autograd first calls `before_accumulation` for each parameter that gets a gradient. A torch optimizer
    then calls `before_step`, which hides the gradient of an unused parameter, and `after_step`, which puts it back.
    """

    def __init__(
        self, model: nn.Module, parameters: Sequence[nn.Parameter], flat: torch.Tensor, layout: Sequence[Slot]
    ) -> None:
        self._parameters: list[Any] = [weakref.ref(parameter) for parameter in parameters]
        self._gradients: list[Any] = [parameter.grad for parameter in parameters]
        self._storages = [parameter.untyped_storage() for parameter in parameters]
        self._flat = flat
        self._layout = layout
        # the parameters that this worker has not used since they were marked as unused
        self._unused = set(range(len(parameters)))
        self._model = weakref.ref(model)
        self._is_after_step = False  # whether no gradient has arrived since the last optimizer step

    def before_accumulation(self, index: int, _: torch.Tensor) -> None:
        """Bind the gradients that the loop has set to None, and count this parameter as used."""
        if self._check_parameter(index).grad is None:
            self._bind_again()
        elif self._is_after_step and (model := self._model()) is not None:  # a new step, but `grad` is not None
            vars(model)[_IN_PLACE] = True
        self._is_after_step = False
        self._unused.discard(index)

    def before_step(self, index: int) -> None:
        """Set the `grad` of an unused parameter to None, so that the optimizer skips it."""
        parameter = self._check_parameter(index)
        may_skip = index in self._unused and not getattr(self._model(), _IN_PLACE, False)
        if may_skip and parameter.grad is not None and is_marked(self._gradients[index]):
            parameter.grad = None
        else:
            self._unused.discard(index)  # nothing is hidden, so `after_step` has nothing to put back

    def after_step(self, index: int) -> None:
        self._is_after_step = True
        if index in self._unused:
            self._parameters[index]().grad = self._gradients[index]
            self._unused.discard(index)

    def _bind_again(self) -> None:
        """Zero and bind all gradients that are None: another worker may use a parameter that this one does not."""
        unbound = {}
        for index, reference in enumerate(self._parameters):
            parameter = reference()
            if parameter is not None and parameter.grad is None:
                unbound[index] = parameter
        if len(unbound) == len(self._layout):  # all are None, so fill them in one call
            self._flat.fill_(MARK)
        else:
            for index in unbound:
                self._layout[index].view(self._flat).fill_(MARK)
        for index, parameter in unbound.items():
            parameter.grad = self._gradients[index]
        self._unused.update(unbound)
        model = self._model()
        if model is not None:
            vars(model).pop(_IN_PLACE, None)  # this loop does set `grad` to None

    def _check_parameter(self, index: int) -> nn.Parameter:
        """Return a parameter, and refuse it if its `data` or `grad` is no longer a view of the flat vectors."""
        parameter = self._parameters[index]()
        if parameter.untyped_storage() is not self._storages[index]:
            raise _make_replaced_error(self._layout[index].name, "data", "weights")
        gradient = parameter.grad
        if gradient is not self._gradients[index] and gradient is not None:
            raise _make_replaced_error(self._layout[index].name, "grad", "gradient")
        return parameter


def _make_replaced_error(name: str, attribute: str, vector: str) -> UserError:
    cause = f"the algorithm has replaced {name}.{attribute}, which cuts it off from the flat {vector} of flatten_"
    return UserError(f"{cause}: write in place, as in parameter.{attribute}.copy_(new)")


@cache
def _hook_optimizers() -> None:
    """Register step hooks for all torch optimizers, once per process that has a guarded model."""

    def guarded(optimizer: torch.optim.Optimizer) -> Iterator[tuple[_Guard, int, Any]]:
        for group in optimizer.param_groups:
            yield from filter(None, map(_guarded.get, group["params"]))  # an unguarded parameter gives None

    def before_step(optimizer: torch.optim.Optimizer, *_: Any) -> None:
        for guard, index, _hook in guarded(optimizer):
            guard.before_step(index)

    def after_step(optimizer: torch.optim.Optimizer, *_: Any) -> None:
        for guard, index, _hook in guarded(optimizer):
            guard.after_step(index)

    register_optimizer_step_pre_hook(before_step)
    register_optimizer_step_post_hook(after_step)
