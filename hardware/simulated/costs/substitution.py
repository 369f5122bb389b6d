"""Charges a known price in place of the operators of a block, and of their backward pass."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor


@dataclass(slots=True)
class _BackwardPrice[Price]:
    """The price that all autograd nodes of a block share. The first of them that runs in a pass charges it."""

    price: Price
    last_pass: int = -1


class Substitution[Price]:
    """Tells one rank's meter which operators have no charge of their own.

    Autograd's nodes get only prices, and no callbacks. Python could not collect a rank that its own graph refers to.

    Args:
        key: the key of the price in the metadata of a node.
        charge: charges a price.

    Attributes:
        is_hidden: whether a block of `hidden` runs now.
        has_prices: whether `price_backward` has ever put a price on an autograd node.
    """

    def __init__(self, key: str, charge: Callable[[Price], None]) -> None:
        self._key = key
        self._charge = charge
        self.is_hidden = False
        self.has_prices = False

    @contextmanager
    def hidden(self) -> Iterator[None]:
        """Run a block whose operators cost nothing."""
        before = self.is_hidden
        self.is_hidden = True
        try:
            yield
        finally:
            self.is_hidden = before

    def price_backward(self, inputs: Iterable[Tensor], outputs: Iterable[Tensor], price: Price) -> None:
        """Let a backward pass charge this price in place of the operators between these outputs and inputs."""
        shared = _BackwardPrice(price)
        seen = {None, *(tensor.grad_fn for tensor in inputs)}
        nodes = list[Any](tensor.grad_fn for tensor in outputs)
        while nodes:
            node = nodes.pop()
            if node in seen or not node.next_functions:  # a node without successors accumulates a leaf's gradient
                continue
            seen.add(node)
            node.metadata[self._key] = shared
            self.has_prices = True
            nodes += [parent for parent, _ in node.next_functions]

    def charge_priced_node(self) -> bool:
        """Return whether the autograd node that runs has a price in place of its operators, and charge that once."""
        node: Any = torch._C._current_autograd_node()
        if node is None or self.is_hidden or (shared := node.metadata.get(self._key)) is None:
            return False
        if torch._C._autograd._top_saved_tensors_default_hooks(True):  # activation checkpointing is recomputing
            return False
        backward_pass = torch._C._current_graph_task_id()
        if shared.last_pass != backward_pass:
            shared.last_pass = backward_pass
            self._charge(shared.price)
        return True
