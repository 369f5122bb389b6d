"""Counts the bytes of the tensors that a pass allocates."""

from typing import Any

import torch

from harness.environment.dispatch_mode import DispatchMode
from harness.environment.torch_private import tree_leaves


class Allocations(DispatchMode):
    """Watches the results of operators. Views and results of in-place operators allocate nothing.

    Attributes:
        num_bytes: the size of all new tensors together, also of those that have been freed since.
    """

    supports_higher_order_operators = True

    def __init__(self) -> None:
        super().__init__()
        self.num_bytes = 0

    def add_tensors(self, values: Any) -> None:
        """Count the tensors in a nested value. A sparse tensor counts as a dense one of its shape."""
        tensors = (leaf for leaf in tree_leaves(values) if isinstance(leaf, torch.Tensor))
        self.num_bytes += sum(tensor.numel() * tensor.element_size() for tensor in tensors)

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        results = func(*args, **kwargs or {})
        returns = func._schema.returns if hasattr(func, "_schema") else ()
        if not any(returned.alias_info for returned in returns):
            self.add_tensors(results)
        return results
