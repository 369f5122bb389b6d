"""Models that stand in for a large one in dry runs, without the memory of its parameters.

| stand-in | parameters | shows |
|---|---|---|
| `with_fake_tensors` | fake, as is all that is computed from them; data, masks and buffers are real | the structure |
| `with_one_layer` | real; those that differ only in their layer's number share the first one's values | values too |
"""

import logging
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from weakref import WeakValueDictionary

import torch
from torch import nn

from harness.environment.dispatch_mode import DispatchMode
from harness.environment.torch_private import (
    FakeTensor,
    FakeTensorMode,
    tree_leaves,
)
from harness.state.deferred.model import OnMeta, replace_parameters_, swap_


def with_one_layer(built: OnMeta, device: torch.device) -> nn.Module:
    """Return the model with its parameters on a device, where equal layers share the first one's memory."""
    first_of_kind: dict[tuple, torch.Tensor] = {}

    def choose_values(name: str, parameter: nn.Parameter) -> torch.Tensor | None:
        if not parameter.is_meta:
            return None  # it has values already
        kind = re.sub(r"\d+", "", name), parameter.shape, parameter.stride(), parameter.dtype  # without layer numbers
        if (first := first_of_kind.get(kind)) is None:
            first_of_kind[kind] = torch.empty_like(parameter, device=device).copy_(built.initial(name))
            return first_of_kind[kind]
        same_memory = first.untyped_storage()[:]  # a new storage object, as dry runs tell parameters apart by these
        return first.new_empty(0).set_(same_memory, 0, first.shape, first.stride())

    with torch.no_grad():
        replace_parameters_(built.model, choose_values)
    return built.model


@contextmanager
def sharing_activations() -> Iterator[None]:
    """Return a context that saves only one activation of each shape for the backward pass. Gradients are then wrong."""
    activations: WeakValueDictionary[tuple, torch.Tensor] = WeakValueDictionary()

    def pack(tensor: torch.Tensor) -> torch.Tensor:
        if tensor.grad_fn is None or tensor.layout != torch.strided or tensor.is_nested:
            return tensor.detach()
        return activations.setdefault((tensor.shape, tensor.stride(), tensor.dtype, tensor.device), tensor.detach())

    with torch.autograd.graph.saved_tensors_hooks(pack, lambda tensor: tensor):
        yield


@contextmanager
def with_fake_tensors(built: OnMeta, device: torch.device) -> Iterator[nn.Module]:
    """Yield the model with fake parameters. In the block, writing fake values to a real tensor raises an error."""
    mode = FakeTensorMode(allow_non_fake_inputs=True)
    log = logging.getLogger(FakeTensor.__module__)
    for parameter in built.model.parameters():
        if parameter.is_meta:  # make it fake in place: the same object gets a fake's class, attributes and contents
            fake = FakeTensor(mode, parameter.detach(), device).requires_grad_(parameter.requires_grad)
            parameter.__class__ = FakeTensor
            vars(parameter).update(vars(fake), _is_param=True)
            swap_(parameter, fake)
    was_disabled, log.disabled = log.disabled, True  # the fake mode logs each error that it raises
    try:
        with _BesideRealTensors():
            yield built.model
    finally:
        log.disabled = was_disabled


class _BesideRealTensors(DispatchMode):
    """Refuses to write fake values to a real tensor, and lets a fake random draw advance the CPU's generator."""

    supports_higher_order_operators = True

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        if FakeTensor in types and hasattr(func, "_schema"):  # higher-order operators, such as `cond`, have no schema
            arguments = func._schema.arguments
            values = dict(zip((argument.name for argument in arguments), args, strict=False)) | (kwargs or {})
            # Batch norm writes to its running statistics, although its schema does not say so.
            written = [values.get(arg.name) for arg in arguments if arg.is_write or arg.name == "running_mean"]
            if any(type(leaf) is torch.Tensor for leaf in tree_leaves(written)):  # a fake tensor is of a subclass
                raise RuntimeError(f"{func} writes to a tensor that has values")
            has_dropout = any(argument.name in ("dropout_p", "dropout") for argument in arguments)
            is_dropout_off = has_dropout and not (values.get("dropout_p") or values.get("dropout"))
            if torch.Tag.nondeterministic_seeded in func.tags and not is_dropout_off:
                torch.rand(1, device="cpu")  # advance the generator, as the operator would with real tensors
        return func(*args, **(kwargs or {}))
