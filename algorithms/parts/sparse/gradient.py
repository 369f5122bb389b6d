"""The gradient of a model with sparse tables, which takes the place of the flat gradient in an algorithm's loop.

Tables keep the sparse `grad` that autograd gives them, and all other parameters share one dense vector. The few
operations that steps need work on both, so one loop serves dense and sparse models. Any other operation is refused:
applied to the dense vector alone, it would silently leave out the tables.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import groupby
from typing import Any, NoReturn, Self

import torch
import torch.distributed as dist

from algorithms.parts.sparse.rows import RowFormat, Rows, make_rows
from harness.errors import UserError
from harness.state.parameters import Slot


class SparseGradient:
    """A gradient that supports `zero_`, `*=`, `/=`, clipping, `dist.all_reduce` and `weights.add_(gradient)`.

    Args:
        weights: the flat weights, tables included.
        layout: where each parameter lies in `weights`.
        tables: the parameters whose `grad` is sparse or None, by name, in the order of `layout`.

    Attributes:
        dense: the flat gradient of all other parameters.
        dense_layout: where each of these lies in `dense`.
    """

    def __init__(self, weights: torch.Tensor, layout: Sequence[Slot], tables: Mapping[str, torch.Tensor]) -> None:
        self.layout = layout
        self.tables = tables
        self.dense_layout = close_gaps([slot for slot in layout if slot.name not in tables])
        self.dense = weights.new_zeros(self.dense_layout[-1].stop if self.dense_layout else 0)
        self.row_format = RowFormat([table.shape for table in tables.values()], weights)
        self._cut_target(weights)

    def read_rows(self) -> list[Rows]:
        """Coalesce the gradient of each table, so that every row occurs once, and return these gradients."""
        for table in self.tables.values():
            if table.grad is not None:
                is_by_rows = table.grad.is_sparse and table.grad.sparse_dim() == 1  # a step may use the whole table
                table.grad = table.grad.coalesce() if is_by_rows else table.grad.to_dense().to_sparse(1)
        return [table.grad for table in self.tables.values()]

    def write_rows(self, gradients: Sequence[Rows]) -> None:
        """Replace the gradient of each table."""
        for table, rows in zip(self.tables.values(), gradients, strict=True):
            table.grad = rows

    def zero_(self) -> Self:
        """Zero the dense vector, and drop the tables' rows."""
        if self.dense_layout:
            self.dense.zero_()
        for table in self.tables.values():
            table.grad = None
        return self

    def mul_(self, factor: float | torch.Tensor) -> Self:
        """Multiply the gradient by a number."""
        self.dense.mul_(factor)
        self._map_rows_(lambda values: values * factor)
        return self

    def div_(self, divisor: float | torch.Tensor) -> Self:
        """Divide the gradient by a number."""
        self.dense.div_(divisor)
        self.divide_rows_(divisor)
        return self

    __imul__ = mul_
    __itruediv__ = div_

    def divide_rows_(self, divisor: float | torch.Tensor) -> None:
        """Divide only the tables' gradients by a number."""
        self._map_rows_(lambda values: values / divisor)

    def list_values(self) -> list[torch.Tensor]:
        """Return the dense vector, and then a view of the coalesced values of each table that has a gradient."""
        return [self.dense, *(rows._values() for rows in self.read_rows() if rows is not None)]

    def add_to_(self, vector: torch.Tensor, alpha: float = 1.0) -> torch.Tensor:
        """Add `alpha` times the gradient to a vector like the weights, and return that vector."""
        if vector is not self._target:
            self._cut_target(vector)
        for target, values in self._dense_targets:
            target.add_(values, alpha=alpha)
        for target, table in self._table_targets:
            if table.grad is not None:
                target.add_(table.grad, alpha=alpha)
        return vector

    def all_reduce_rows_(self, group: dist.ProcessGroup | None = None) -> None:
        """Sum the tables' gradients over the workers of a group."""
        if dist.get_world_size(group) > 1:
            self.write_rows(self.row_format.all_reduce(self.read_rows(), group))

    def average_rows_(self) -> None:
        """Average the tables' gradients over all workers, and leave the dense vector as it is."""
        if dist.get_world_size() > 1:
            self.all_reduce_rows_()
            self.divide_rows_(dist.get_world_size())

    @classmethod
    def __torch_function__(cls, func: Callable, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        """Handle `vector.add_(gradient)`, `vector.sub_(gradient)` and a blocking `dist.all_reduce` that sums."""
        options = kwargs or {}
        name = func.__name__
        if name in ("add_", "sub_") and len(args) == 2:
            vector, gradient = args
            alpha = options.get("alpha", 1.0)
            return gradient.add_to_(vector, alpha if name == "add_" else -alpha)
        if name == "all_reduce" and options["op"] == dist.ReduceOp.SUM and not options["async_op"]:
            (gradient,) = args
            if gradient.dense_layout:
                dist.all_reduce(gradient.dense, group=options["group"])
            return gradient.all_reduce_rows_(options["group"])
        _refuse_operation(f"`{name}` in this way")

    def __getattr__(self, name: str) -> NoReturn:  # a tensor's other methods are refused with advice
        if name.startswith("_") or not hasattr(torch.Tensor, name):
            raise AttributeError(name)
        _refuse_operation(f"`{name}`")

    def _refuse_operator(self, *_: object) -> NoReturn:
        _refuse_operation("arithmetic or indexing")

    __add__ = __radd__ = __sub__ = __rsub__ = __mul__ = __rmul__ = __truediv__ = __pow__ = __neg__ = _refuse_operator
    __getitem__ = __setitem__ = __len__ = __lt__ = __gt__ = __abs__ = _refuse_operator

    def _map_rows_(self, function: Callable[[torch.Tensor], torch.Tensor]) -> None:
        """Give the tables' gradients new values. Autograd may have given two tables the same memory."""
        for table, rows in zip(self.tables.values(), self.read_rows(), strict=True):
            if rows is not None:
                table.grad = make_rows(rows._indices()[0], function(rows._values()), rows.shape, is_coalesced=True)

    def _cut_target(self, vector: torch.Tensor) -> None:
        """Cache views of the vector that `add_to_` adds to, since making the views takes as long as adding."""
        self._target = vector
        stretches = view_dense_stretches(vector, self.layout, self.tables)
        parts = self.dense.split([len(stretch) for stretch in stretches])
        self._dense_targets = list(zip(stretches, parts, strict=True))
        slots = [slot for slot in self.layout if slot.name in self.tables]
        self._table_targets = [(slot.view(vector), self.tables[slot.name]) for slot in slots]


def close_gaps(slots: Sequence[Slot]) -> list[Slot]:
    """Return the layout of a vector that holds only these slots."""
    layout = []
    start = 0
    for slot in slots:
        stop = start + slot.stop - slot.start
        layout.append(slot._replace(start=start, stop=stop))
        start = stop
    return layout


def view_dense_stretches(vector: torch.Tensor, layout: Sequence[Slot], tables: Collection[str]) -> list[torch.Tensor]:
    """Return views of the parts of flat weights that lie before, between and after the tables."""
    neighbours = groupby(layout, lambda slot: slot.name in tables)
    stretches = [list(slots) for is_table, slots in neighbours if not is_table]
    return [vector[slots[0].start : slots[-1].stop] for slots in stretches]


def _refuse_operation(operation: str) -> NoReturn:
    fix = "set supports_sparse_gradients = False in its class, and it gets a dense vector"
    raise UserError(f"the algorithm uses {operation} on the gradient of a model with sparse tables: {fix}")
