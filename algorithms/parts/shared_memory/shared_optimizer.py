"""Puts the state of an optimizer into shared memory, where workers update it without locks, as they do the weights.

This is asynchronous Adagrad (Duchi, Jordan and McMahan, NIPS 2013), and the shared RMSProp of A3C (Mnih et al., ICML
2016, supplement, section 7). The count of steps is shared too.

Torch creates an optimizer's state in its first step. Here a step along a zero gradient shows the initial values.
"""

from collections.abc import Mapping
from typing import Any

import torch
from torch import nn

from algorithms.parts.optimizers.bound import BoundOptimizer
from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer
from harness.core.worker import Worker
from harness.errors import UserError

NOT_ON_GPUS = (
    "algorithm/optimizer must be plain sgd with a shared model on GPUs, which cannot share an optimizer's state: use "
    "CPUs, or algorithm=parameter_server"
)
_STEPS = 3  # of the dry run that compares the shared state with torch's own

State = dict[str, dict[str, torch.Tensor]]  # by the name of a parameter, and then by torch's key


def check_shareable(optimizer: Optimizer) -> None:
    """Refuse an optimizer whose state cannot be created before its first step, or whose elements interact."""
    shapes = {"weight": torch.Size([2])}
    if optimizer.is_elementwise:
        # Workers would start from the state that `_find_initial_state` guesses. The guess is right if an optimizer that
        # is primed with it takes the same steps as a fresh one, whose state torch creates.
        fresh, primed = (_bind_small(optimizer, shapes, torch.float64) for _ in range(2))
        for parameter, name in primed.names.items():
            primed.optimizers[0].state[parameter] = _find_initial_state(optimizer, shapes, torch.float64, 0.1)[name]
        if torch.equal(_take_steps(fresh), _take_steps(primed)):
            return
    fix = "use momentum, adagrad, adam, adamw or torch.optim.RMSprop"
    name = getattr(optimizer, "name", type(optimizer).__name__)
    raise UserError(f"algorithm.optimizer is {name}, whose state workers cannot share: {fix}", "algorithm.optimizer")


def share_state_(worker: Worker, settings: Optimizer, optimizer: FlatOptimizer, learning_rate: float) -> None:
    """Give an optimizer the state that all workers share, and track it for checkpoints. Every worker calls this.

    Args:
        learning_rate: the scheduled rate of the first step, with which a scheduler may set a momentum.
    """
    if not optimizer.has_views:
        optimizer.bind_views()
    parameters = {name: parameter for parameter, name in optimizer.bound.names.items()}
    shapes = {name: parameter.shape for name, parameter in parameters.items()}
    initial = _find_initial_state(settings, shapes, next(iter(parameters.values())).dtype, learning_rate)
    state_keys = {key for state in initial.values() for key in state}
    for key in sorted(state_keys):  # each key, such as "exp_avg", gets one shared vector for all parameters
        parts = {name: _expand_like(state[key], shapes[name]) for name, state in initial.items() if key in state}
        shared = worker.memory.shared(f"optimizer's {key}", torch.cat([part.flatten() for part in parts.values()]))
        views = shared.split([part.numel() for part in parts.values()])
        for (name, part), view in zip(parts.items(), views, strict=True):
            optimizer.bound.optimizers[0].state[parameters[name]][key] = view.view(part.shape)
        if worker.rank == 0:
            worker.state.track(**{f"optimizer_{key}": shared})


def _expand_like(value: torch.Tensor, shape: torch.Size) -> torch.Tensor:
    """Repeat the first value of a stand-in's state over the real shape. A scalar, such as a step count, is kept."""
    return value[0].expand(shape) if value.dim() else value


def _find_initial_state(
    optimizer: Optimizer, shapes: Mapping[str, torch.Size], dtype: torch.dtype, learning_rate: float
) -> State:
    """Return the state of small parameters after a step along a zero gradient, with the count of steps reset."""
    bound = _bind_small(optimizer, shapes, dtype)
    for parameter in bound.names:
        parameter.grad = torch.zeros_like(parameter)
    bound.step(learning_rate)
    state = {name: dict(bound.state.get(parameter, {})) for parameter, name in bound.names.items()}
    for parameter_state in state.values():
        if "step" in parameter_state:
            parameter_state["step"].zero_()
    return state


def _bind_small(optimizer: Optimizer, shapes: Mapping[str, torch.Size], dtype: torch.dtype) -> BoundOptimizer:
    """Bind an optimizer to stand-in parameters of two zeros each. `shapes` decides their parameter groups."""
    return optimizer.bind({name: nn.Parameter(torch.zeros(2, dtype=dtype)) for name in shapes}, 0.1, shapes)


def _take_steps(bound: BoundOptimizer) -> torch.Tensor:
    """Take a few steps along fixed, arbitrary gradients, and return the optimizer's only parameter."""
    parameter: Any = next(iter(bound.names))
    for step in range(_STEPS):
        parameter.grad = torch.tensor([1.0 + step, -0.5], dtype=parameter.dtype)
        bound.step(0.1)
    return parameter.detach()
