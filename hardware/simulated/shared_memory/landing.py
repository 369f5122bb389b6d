"""The costs of torch operators on shared models, and the time at which their writes take effect.

An operator reads a shared model if it takes a tensor of its storage, and writes it if its schema says so: in place, in
a list or as `out=`. Reading fetches the lines that the rank lacks; then writing makes the rank their only holder. Lines
that are written without being read (`copy_`, `zero_`) are fetched all the same, as cores do; those of `out=` are only
claimed. Views read nothing, nor do operators that use only a tensor's shape. Lookups in an embedding and sparse
updates touch only the lines of their rows.

Autocast casts a parameter while it holds the lock of its cache, which all threads share, so a rank must not be
suspended there. Such a cast returns at once. It is timed and gets its values before the rank's next other operator.
"""

from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import torch

from hardware.simulated.engine.engine import Engine
from hardware.simulated.shared_memory.shared_models import SharedModels
from hardware.simulated.torch_tools.operators import LIKE, NEW, effects
from hardware.simulated.torch_tools.table_rows import find_table_rows
from harness.environment.dispatch_mode import DispatchMode
from harness.environment.torch_private import _disable_current_modes, _DisableTorchDispatch, tree_leaves

_CAST = torch.ops.aten._to_copy.default


class Landing(DispatchMode):
    """Charges a rank for the cache lines of shared models, and applies an update when its compute time is over.

    Args:
        models: the tensors that all ranks share.
        rank: the rank that calls the operators.
    """

    def __init__(self, engine: Engine, models: SharedModels, rank: int, charge: Callable[[float], None]) -> None:
        super().__init__()
        self._engine = engine
        self._models = models
        self._rank = rank
        self._charge = charge
        self._casts: list[tuple[torch.Tensor, tuple, dict]] = []  # the result and the arguments of each postponed cast

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        kwargs = kwargs or {}
        if func is _CAST and _is_cached_by_autocast(args[0]):
            return self._postpone_cast(args, kwargs)
        if self._casts:
            self._complete_casts()
        return self._run_operator(func, args, kwargs)

    def _postpone_cast(self, args: tuple, kwargs: dict) -> torch.Tensor:
        """Cast without suspending the rank. Time it later if it reads a shared model, or follows a postponed cast."""
        is_due = any(self._casts or self._models.shares_storage(tensor) for tensor in _find_plain_tensors(args[0]))
        if self._engine.current.uncharged or not is_due:
            return _CAST(*args, **kwargs)
        with _disable_current_modes():
            result = _CAST(*args, **kwargs)
        self._casts.append((result, args, kwargs))
        return result

    def _complete_casts(self) -> None:
        """Charge the postponed casts in their order, and give each the values that it reads at its virtual time."""
        casts = self._casts
        self._casts = []
        for result, args, kwargs in casts:
            values = self._run_operator(_CAST, args, kwargs)
            with _disable_current_modes():
                result.copy_(values)

    def _run_operator(self, func: Any, args: tuple, kwargs: dict) -> Any:
        """Run an operator at its virtual time, and charge the cache lines of the shared models that it touches."""
        if self._engine.current.uncharged or self._models.is_empty or not _touches_memory(func):
            return func(*args, **kwargs)
        read, written = self._list_shared_views(func, args, kwargs)
        picked = _find_picked_rows(func, args) if read else {}
        if read:
            self._engine.catch_up()
            self._charge(self._models.read_s(self._rank, read, picked))
        if not written:
            return func(*args, **kwargs)
        self._engine.sync()
        output = func(*args, **kwargs)
        self._charge(self._models.write_s(self._rank, written, picked))
        return output

    def _list_shared_views(self, func: Any, args: tuple, kwargs: dict) -> tuple[list[torch.Tensor], list[torch.Tensor]]:
        """Return the views of shared models that an operator reads, and the views that it writes."""
        read = []
        written = []
        writes, fills = effects(func)
        for name, argument in (*enumerate(args), *kwargs.items()):
            for tensor in _find_plain_tensors(argument):
                if self._models.shares_storage(tensor):
                    if name in writes:
                        written.append(tensor)
                    if name not in fills:
                        read.append(tensor)
        return read, written


def _find_picked_rows(func: Any, args: tuple) -> dict[torch.Tensor, np.ndarray]:
    """Return the distinct rows that an operator touches in its table, if it does not touch the whole table."""
    with _DisableTorchDispatch():  # looking at the indices costs no virtual time
        table_rows = find_table_rows(func, args)
        if table_rows is None:
            return {}
        table, indices = table_rows
        rows = np.unique(indices.numpy()).astype(np.int64)
    return {table: rows[(rows >= 0) & (rows < len(table))]}  # the operator itself refuses other indices


def _is_cached_by_autocast(tensor: torch.Tensor) -> bool:
    """Return whether autocast would cast this tensor under the lock of its cache."""
    if not (tensor.requires_grad and tensor.is_leaf and torch.is_autocast_cache_enabled()):
        return False
    # Inside a dispatch mode autocast always seems to be off, but the depth of its blocks is still counted.
    torch.autocast_increment_nesting()
    return torch.autocast_decrement_nesting() > 0


def _touches_memory(func: Any) -> bool:
    return not func.is_view and func.overloadpacket.__name__ not in LIKE + NEW


def _find_plain_tensors(argument: Any) -> Iterator[torch.Tensor]:
    """Yield the tensors of an argument that have memory of their own.

    The operators on the tensors inside a subclass are dispatched separately.
    """
    for leaf in tree_leaves(argument):
        if type(leaf) in (torch.Tensor, torch.nn.Parameter) and leaf.layout is torch.strided:
            yield leaf
