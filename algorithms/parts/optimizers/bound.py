"""Wraps one or more torch optimizers behind a single `step` that takes the learning rate."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

import torch
from torch import nn

from algorithms.parts.optimizers.scheduled_rate import ScheduledRate
from harness.state.evaluation_point import announce


class BoundOptimizer:
    """One or more torch optimizers with a common learning rate, which each parameter group scales by its own factor.

    Args:
        learning_rate: the learning rate with which the optimizers were made.
        parameters: the optimizers' parameters by name. A torch scheduler identifies the groups by these names.

    Attributes:
        names: the name of each parameter.
        has_modes: whether the optimizers have `train()` and `eval()`, as schedule-free ones do. Such optimizers are in
            train mode, except while a snapshot is taken.
        after_mode: a callback that runs after `train()` or `eval()` has changed the parameters. If these are copies,
            it lets their owner pass the new values on.
    """

    def __init__(
        self,
        optimizers: Sequence[torch.optim.Optimizer],
        learning_rate: float,
        parameters: Mapping[str, nn.Parameter] | None = None,
    ) -> None:
        self.optimizers = optimizers
        self.first_learning_rate = float(learning_rate)
        groups = _list_groups(optimizers)
        # Each group is paired with its learning rate as a multiple of the common one.
        self._factors = [(group, group["lr"] / learning_rate if learning_rate else 1.0) for group in groups]
        self.names: dict[Any, str] = {parameter: name for name, parameter in (parameters or {}).items()}
        first_parameters = [next(iter(group["params"]), None) for group in groups]
        # A `ScheduledRate` finds the options of a group by the name of the group's first parameter.
        self._names = [self.names.get(first, "") for first in first_parameters]
        self._with_modes: list[Any] = [optimizer for optimizer in optimizers if _has_modes(optimizer)]
        self.has_modes = bool(self._with_modes)
        self.after_mode: Callable[[], None] | None = None
        # An optimizer of another package may assign `parameter.data = new`. The parameter would then no longer be a
        # view of the flat weights, so its present memory is remembered for `_return_to_memory`.
        trusted = ("torch.", "algorithms.parts.")
        foreign = [optimizer for optimizer in optimizers if not type(optimizer).__module__.startswith(trusted)]
        self._memory = [(parameter, parameter.detach()) for parameter in _list_parameters(foreign)]
        for optimizer in self._with_modes:
            optimizer.train()

    @property
    def state(self) -> Mapping[Any, Any]:
        """The optimizer state, by parameter."""
        state: dict[Any, Any] = {}
        for optimizer in self.optimizers:
            state.update(optimizer.state.items())
        return state

    def state_dict(self) -> list[dict[str, Any]]:
        """Return the state of each optimizer."""
        return [optimizer.state_dict() for optimizer in self.optimizers]

    def load_state_dict(self, state: Sequence[dict[str, Any]]) -> None:
        """Restore a `state_dict`, and keep its dtypes, which torch would cast to the parameters' dtypes."""
        for optimizer, saved in zip(self.optimizers, state, strict=True):
            optimizer.load_state_dict(saved)
            parameters = _list_parameters([optimizer])
            for index, values in saved["state"].items():
                if not isinstance(index, int):  # this entry is not the state of a parameter
                    continue
                for key, value in values.items():
                    if isinstance(value, torch.Tensor) and optimizer.state[parameters[index]][key].dtype != value.dtype:
                        optimizer.state[parameters[index]][key] = value  # undoes torch's cast
        # Torch's `load_state_dict` has made new group objects, so pair the factors with these.
        groups = _list_groups(self.optimizers)
        self._factors = [(group, factor) for group, (_, factor) in zip(groups, self._factors, strict=True)]
        if self.has_modes:
            announce(self)  # registers this optimizer, so that snapshots of the model are taken inside `evaluating`

    def step(self, learning_rate: float) -> None:
        """Update the parameters whose `grad` is not None."""
        if isinstance(learning_rate, ScheduledRate):  # a torch scheduler has chosen each group's rate and options
            for (group, _), name in zip(self._factors, self._names, strict=True):
                group.update(learning_rate.options_of(name))
        else:
            for group, factor in self._factors:
                group["lr"] = learning_rate * factor
        for optimizer in self.optimizers:
            optimizer.step()
        self._return_to_memory()
        if self.has_modes:
            announce(self)  # registers this optimizer, so that snapshots of the model are taken inside `evaluating`

    def zero_grad(self) -> None:
        """Set all gradients to None."""
        for optimizer in self.optimizers:
            optimizer.zero_grad()

    @contextmanager
    def evaluating(self) -> Iterator[None]:
        """Run a block in eval mode, then restore the weights from copies, since `train()` has rounding errors."""
        backups = [(weight, weight.clone()) for weight in self._list_weights_to_restore()]
        try:
            for optimizer in self._with_modes:
                optimizer.eval()
            self._return_to_memory()
            self._call_after_mode()
            yield
        finally:
            for optimizer in self._with_modes:
                optimizer.train()
            self._return_to_memory()
            for weight, copy in backups:
                weight.copy_(copy)
            self._call_after_mode()

    def _list_weights_to_restore(self) -> list[torch.Tensor]:
        return [parameter.detach() for parameter in _list_parameters(self._with_modes)]

    def _call_after_mode(self) -> None:
        if self.after_mode is not None:
            self.after_mode()

    def _return_to_memory(self) -> None:
        """After an optimizer's `parameter.data = new`, copy the values back into the memory that the model uses."""
        for parameter, memory in self._memory:
            if parameter.untyped_storage() is not memory.untyped_storage():
                parameter.data = memory.copy_(parameter.detach())


def _has_modes(optimizer: torch.optim.Optimizer) -> bool:
    return callable(getattr(optimizer, "train", None)) and callable(getattr(optimizer, "eval", None))


def _list_groups(optimizers: Sequence[torch.optim.Optimizer]) -> list[dict[str, Any]]:
    return [group for optimizer in optimizers for group in optimizer.param_groups]


def _list_parameters(optimizers: Sequence[torch.optim.Optimizer]) -> list[nn.Parameter]:
    return [parameter for group in _list_groups(optimizers) for parameter in group["params"]]
