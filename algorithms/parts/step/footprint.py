"""Measures the memory of a worker's tensors in the first step: parameters, gradients, optimizer state and activations.

The first three are measured at the optimizer step. Activations are the tensors of the forward pass that are alive at
its end, because the backward pass may need them. Gathered layers and temporary tensors do not count.
"""

import weakref
from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any

import torch

from harness.core.worker import Worker
from harness.environment.dispatch_mode import DispatchMode
from harness.environment.torch_private import tree_leaves
from harness.inspection.eager import eager

_UNMEASURED = nullcontext()


class Footprint:
    """Measures a worker's first step.

    with footprint.forward(model.parameters()):
        loss = problem.loss(model, batch)
    loss.backward()
    optimizer.step()
    footprint.record(model.parameters(), optimizer.state)
    """

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self.is_recorded = False
        self._activation_bytes = 0

    def forward(self, parameters: Iterable[torch.Tensor]) -> AbstractContextManager[None]:
        """Return a context manager that counts the activations of the forward pass that runs in it.

        Args:
            parameters: the parameters of the model at the end of the block, which are not counted.
        """
        return _UNMEASURED if self.is_recorded else self._measure_activations(parameters)

    @contextmanager
    def _measure_activations(self, parameters: Iterable[torch.Tensor]) -> Iterator[None]:
        with eager(), _Allocations() as allocations:
            yield
        alive = {id(storage): storage for storage in allocations.storages}
        for parameter in parameters:
            alive.pop(id(parameter.untyped_storage()), None)
        self._activation_bytes += sum(storage.nbytes() for storage in alive.values())

    def record(self, parameters: Iterable[torch.Tensor], state: Mapping[Any, Any]) -> None:
        """Record the memory of the first step. Call it after the step, before the gradients are freed.

        Args:
            parameters: the parameters that the worker keeps, each with its gradient.
            state: the state of the optimizer, by parameter.
        """
        if self.is_recorded:
            return
        self.is_recorded = True
        tensors = list(parameters)
        states = [leaf for leaf in tree_leaves(list(state.values())) if isinstance(leaf, torch.Tensor)]
        bytes_of = {
            "parameter": _count_bytes(tensors),
            "gradient": _count_bytes(tensor.grad for tensor in tensors),
            "optimizer": _count_bytes(states),
        }
        for name, taken_bytes in (bytes_of | {"activation": self._activation_bytes}).items():
            self._worker.measure(f"mem/{name}_bytes", float(taken_bytes))


def _count_bytes(tensors: Iterable[torch.Tensor | None]) -> int:
    total = 0
    for tensor in tensors:
        if tensor is not None:
            total += tensor._indices().nbytes + tensor._values().nbytes if tensor.is_sparse else tensor.nbytes
    return total


class _Allocations(DispatchMode):
    """Tracks the memory that operators allocate within this context, for as long as it is in use."""

    def __init__(self) -> None:
        super().__init__()
        self.storages: weakref.WeakSet[torch.UntypedStorage] = weakref.WeakSet()

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        output = func(*args, **(kwargs or {}))
        if func.namespace == "fsdp":  # FSDP's all-gather buffers are not activations, though they may stay alive
            self.storages -= set(_list_storages((args, kwargs, output)))
        elif not (func.is_view or func._schema.is_mutable):
            self.storages.update(_list_storages(output))
        return output


def _list_storages(tree: Any) -> list[torch.UntypedStorage]:
    tensors = [leaf for leaf in tree_leaves(tree) if isinstance(leaf, torch.Tensor)]
    return [tensor.untyped_storage() for tensor in tensors if tensor.layout is torch.strided]
