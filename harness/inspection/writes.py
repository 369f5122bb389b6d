"""Finds the trainable parameters that a forward pass changes itself, as weight constraints and masks do.

A write that depends on the batch, such as that of `Embedding(max_norm=1)`, lets replicas drift apart. `ddp` and
`all_reduce` compare theirs at the end, and warn. `zero1` merges the writes of all workers. Algorithms that would
lose the write refuse the model.
"""

from collections.abc import Mapping
from typing import Any

import torch
from torch import nn

from harness.environment.dispatch_mode import DispatchMode
from harness.environment.torch_private import tree_leaves


class ParameterWrites(DispatchMode):
    """Detects writes to parameters by watching operators, since a write through `.data` skips the version counter.

    Attributes:
        written: the names of the parameters that were written in place, even if no value has changed.
    """

    supports_higher_order_operators = True

    def __init__(self, parameters: Mapping[str, nn.Parameter]) -> None:
        super().__init__()
        self._storages = {name: parameter.untyped_storage() for name, parameter in parameters.items()}
        self._names = {id(storage): name for name, storage in self._storages.items()}
        self.written: set[str] = set()

    def replaced(self, parameters: Mapping[str, nn.Parameter]) -> tuple[str, ...]:
        """Return the names of the parameters that are new, or whose storage was replaced."""
        storages = {name: parameter.untyped_storage() for name, parameter in parameters.items()}
        return tuple(name for name, storage in storages.items() if storage is not self._storages.get(name))

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        for position, argument in enumerate(func._schema.arguments if hasattr(func, "_schema") else ()):
            if argument.is_write:
                target = args[position] if position < len(args) else (kwargs or {}).get(argument.name)
                for leaf in tree_leaves(target):
                    is_dense = isinstance(leaf, torch.Tensor) and leaf.layout == torch.strided
                    if is_dense and (name := self._names.get(id(leaf.untyped_storage()))):
                        self.written.add(name)
        return func(*args, **(kwargs or {}))
