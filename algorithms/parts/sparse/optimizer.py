"""Gives an optimizer sparse gradients, and finds out whether it can use them."""

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import cast, override

import torch
from torch import nn

from algorithms.parts.optimizers.bound import BoundOptimizer
from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer
from algorithms.parts.optimizers.torch_optimizers import TorchOptimizer, optimizer_class
from algorithms.parts.sparse.gradient import SparseGradient
from algorithms.parts.sparse.rows import make_rows
from harness.state.random_streams import forked_generators

_TRIED_STEPS = 8


class SparseOptimizer(FlatOptimizer):
    """A `FlatOptimizer` along a `SparseGradient`. Unless it is plain SGD, torch gets a view of each parameter."""

    def __init__(
        self, optimizer: Optimizer, weights: torch.Tensor, gradient: SparseGradient, learning_rate: float
    ) -> None:
        self._sparse = gradient
        self._tables: list[nn.Parameter] = []
        super().__init__(optimizer, weights, cast(torch.Tensor, gradient), learning_rate, gradient.layout)

    @property
    @override
    def has_views(self) -> bool:
        return bool(self._tables)

    @override
    def step(self, learning_rate: float | None = None, unused: Collection[str] = ()) -> None:
        if self.is_plain:  # the zeros of unused parameters change nothing
            return super().step(learning_rate)
        for table, rows in zip(self._tables, self._sparse.read_rows(), strict=True):
            table.grad = rows
        super().step(learning_rate, unused if self._views else ())  # `_views` has the dense parameters

    @override
    def bind_views(self) -> None:
        gradient = self._sparse
        parameters = {slot.name: nn.Parameter(slot.view(self._weights)) for slot in self.layout}
        self._tables = [parameters[name] for name in gradient.tables]
        self._views = {slot.name: (parameters[slot.name], slot.view(gradient.dense)) for slot in gradient.dense_layout}
        shapes = {slot.name: slot.shape for slot in self.layout}
        self.bound = _bind_with_tables(self._optimizer, parameters, gradient.tables, self.first_learning_rate, shapes)

    @override
    def _bind_vector(self) -> None:
        self.bind_views()


def is_sparse_adam(optimizer: Optimizer | None) -> bool:
    """Return whether an optimizer is torch's `SparseAdam` or a subclass, which takes no dense gradients."""
    return isinstance(optimizer, TorchOptimizer) and issubclass(optimizer_class(optimizer.name), torch.optim.SparseAdam)


def make_dense_adam(sparse_adam: Optimizer) -> Optimizer:
    """Return the `Adam` that trains the dense parameters beside a `SparseAdam`."""
    assert isinstance(sparse_adam, TorchOptimizer)
    common = {key: value for key, value in sparse_adam.options.items() if key in ("betas", "eps", "maximize")}
    return replace(sparse_adam, name="torch.optim.Adam", options=common)


def updates_only_given_rows(
    optimizer: Optimizer, shapes: Mapping[str, torch.Size], tables: Collection[str], learning_rate: float
) -> bool:
    """Return whether steps on small parameters accept sparse gradients, and change no other rows of the tables.

    A dry run decides, since the answer depends on the class, its options, the tables' groups and the schedule.
    """
    small = {name: [2] * len(shape) for name, shape in shapes.items()}
    parameters = {name: nn.Parameter(torch.ones(shape, dtype=torch.float64)) for name, shape in small.items()}
    try:
        with forked_generators(0):
            bound = _bind_with_tables(optimizer, parameters, tables, learning_rate, shapes)
            return all(_try_step(bound, tables, step % 2, learning_rate) for step in range(_TRIED_STEPS))
    except Exception:  # optimizers refuse sparse gradients with errors of any type
        return False


def _try_step(bound: BoundOptimizer, tables: Collection[str], row: int, learning_rate: float) -> bool:
    """Take a step along one row of tables with two rows, and return whether the other row has kept its values."""
    other_rows = []
    for parameter, name in bound.names.items():
        parameter.grad = torch.ones_like(parameter)
        if name in tables:
            parameter.grad = make_rows(torch.tensor([row]), parameter.grad[:1], parameter.shape, is_coalesced=True)
            other_rows.append(parameter.detach()[1 - row])
    before = [other_row.clone() for other_row in other_rows]
    bound.step(learning_rate)
    # Momentum's state becomes sparse, and grows with every step. This shows even while a warm-up's rate is 0.
    states = [state for state in bound.state.values() if isinstance(state, dict)]
    values = [value for state in states for value in state.values()]
    has_sparse_state = any(isinstance(value, torch.Tensor) and value.is_sparse for value in values)
    return all(map(torch.equal, other_rows, before, strict=True)) and not has_sparse_state


def _bind_with_tables(
    optimizer: Optimizer,
    parameters: Mapping[str, nn.Parameter],
    tables: Collection[str],
    learning_rate: float,
    shapes: Mapping[str, torch.Size],
) -> BoundOptimizer:
    """Bind an optimizer. `SparseAdam` gets only the tables, and `Adam` with the same options and groups the rest."""
    checks = torch.sparse.check_sparse_tensor_invariants
    if not checks.is_enabled():
        checks.disable()  # torch's Adagrad prints a warning unless this default was chosen explicitly
    if not is_sparse_adam(optimizer):
        return optimizer.bind(parameters, learning_rate, shapes)
    adam = make_dense_adam(optimizer)
    sparse = optimizer.bind({name: parameters[name] for name in tables}, learning_rate, shapes)
    dense_parameters = {name: parameter for name, parameter in parameters.items() if name not in tables}
    dense = adam.bind(dense_parameters, learning_rate, shapes)
    # A warm-up may begin at 0, and the groups' learning rates are divided by this one.
    return BoundOptimizer([*sparse.optimizers, *dense.optimizers], float(learning_rate) or 1.0, parameters)
