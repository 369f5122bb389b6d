"""Find the steps of a script that updates its parameters without an optimizer of torch."""

import gc
import weakref
from collections.abc import Iterator
from typing import Any

import torch
from torch.optim import Optimizer


class Updates:
    """Tells whether parameters were updated between two backward passes.

    An update in place changes a parameter's version counter. One through `.data` does not, so until a counter has
    changed, gradients that were cleared count as an update too. Micro-batches that accumulate gradients do neither.
    """

    def __init__(self) -> None:
        self._leaves: list[weakref.ref[torch.Tensor]] = []
        self._seen: list[tuple[weakref.ref[torch.Tensor], int, int]] = []  # (leaf, its version, its grad's)
        self._has_versions = False  # whether an update has ever changed a version counter

    def parameters(self) -> list[torch.Tensor]:
        """Return the tensors that are watched."""
        leaves = [reference() for reference in self._leaves]
        return [leaf for leaf in leaves if leaf is not None]

    def have_happened(self) -> bool:
        """Return whether parameters were updated since `note`."""
        alive = []
        for reference, version, grad_version in self._seen:
            if (leaf := reference()) is not None:
                alive.append((leaf, version, grad_version))
        if any(leaf._version != version for leaf, version, _ in alive):
            self._has_versions = True
            return True
        if self._has_versions:
            return False
        return any(leaf.grad is None or leaf.grad._version != grad_version for leaf, _, grad_version in alive)

    def watch(self, outputs: Any) -> None:
        """Watch the leaves of the graph behind these outputs, unless a tensor from the last `note` is still alive."""
        if not any(reference() is not None for reference, *_ in self._seen):
            self._leaves = [weakref.ref(leaf) for leaf in _find_leaves(outputs)]

    def note(self) -> None:
        """Note the state after a backward pass. FSDP's unsharded parameters have no gradients, and are left out."""
        leaves = [leaf for leaf in self.parameters() if leaf.grad is not None]
        self._seen = [(weakref.ref(leaf), leaf._version, leaf.grad._version) for leaf in leaves]  # type: ignore[union-attr]


def has_optimizer() -> bool:
    """Return whether this process has an optimizer of torch. This looks at all objects, so call it once."""
    return any(issubclass(type(instance), Optimizer) for instance in gc.get_objects())


def _find_leaves(outputs: Any) -> Iterator[torch.Tensor]:
    tensors = outputs if isinstance(outputs, list | tuple) else [outputs]
    nodes = [tensor.grad_fn for tensor in tensors if getattr(tensor, "grad_fn", None) is not None]
    visited = set(nodes)
    for node in nodes:  # a breadth-first search of autograd's graph: the list grows during the loop
        if type(node).__name__ == "AccumulateGrad":
            yield node.variable
        for earlier, _ in node.next_functions:
            if earlier is not None and earlier not in visited:
                visited.add(earlier)
                nodes.append(earlier)
