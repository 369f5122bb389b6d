"""Makes models of fake tensors from one model on the meta device, without running constructors or drawing weights."""

import copy
import sys
from collections.abc import Callable, Container, Iterable, Iterator
from functools import cache
from types import FunctionType
from typing import Any

import torch
from torch import nn

from harness.environment.patching import patch
from harness.environment.torch_private import FakeTensor, tree_leaves, tree_map_only

_OF_EVERY_MODULE = frozenset(vars(nn.Module()))  # the attributes that `nn.Module` itself sets, such as `_parameters`


def copy_of(model: nn.Module) -> nn.Module:
    """Copy a model's modules, sharing its tensors. For plain modules this is ten times as fast as `copy.deepcopy`."""
    modules = dict.fromkeys(model.modules())
    if not all(_is_plain(module, modules) for module in modules):
        shared = {id(tensor): tensor for module in modules for tensor in _list_direct_tensors(module)}
        return copy.deepcopy(model, shared)  # `deepcopy` takes the objects in this memo as already copied
    copies: dict[Any, Any] = {module: object.__new__(type(module)) for module in modules}  # without `__init__`
    for module, new in copies.items():
        state = vars(new)
        for name, value in vars(module).items():
            state[name] = value.copy() if isinstance(value, dict | list | set) else value
        new._modules = {name: copies.get(child) for name, child in module._modules.items()}
    return copies[model]


def give_memory_(model: nn.Module, device: torch.device, held: nn.Module | None = None) -> nn.Module:
    """Replace the meta tensors of a model by uninitialized ones on a device. Tied tensors stay tied.

    Args:
        held: a container of the modules that this worker holds. Only their tensors are replaced; None for all.
    """
    # Each entry holds the old tensor and the new one. That keeps the old one alive, so that its id is not reused.
    replacements: dict[int, tuple[torch.Tensor, torch.Tensor]] = {}
    local_modules = list((model if held is None else held).modules())
    for module in local_modules:
        for tensor in _list_direct_tensors(module):
            if tensor.is_meta and id(tensor) not in replacements:
                new = torch.empty_strided(tensor.shape, tensor.stride(), dtype=tensor.dtype, device=device)
                new = nn.Parameter(new, tensor.requires_grad) if isinstance(tensor, nn.Parameter) else new
                replacements[id(tensor)] = tensor, new

    def get_replacement(tensor: Any) -> Any:
        _, replacement = replacements.get(id(tensor), (tensor, tensor))  # a tensor without an entry stays as it is
        return replacement

    for module in {*model.modules(), *local_modules}:
        for slots in (module._parameters, module._buffers):
            slots.update({name: get_replacement(tensor) for name, tensor in slots.items()})
    for module in local_modules:  # tensors that are plain attributes
        for name in vars(module).keys() - _OF_EVERY_MODULE:
            if any(isinstance(leaf, torch.Tensor) for leaf in tree_leaves(vars(module)[name])):
                vars(module)[name] = tree_map_only(torch.Tensor, get_replacement, vars(module)[name])
    return model


def _list_direct_tensors(module: nn.Module) -> Iterator[torch.Tensor]:
    """Yield a module's own parameters and buffers, and the tensors in its other attributes."""
    attributes = [vars(module)[name] for name in vars(module).keys() - _OF_EVERY_MODULE]
    for candidate in (*module._parameters.values(), *module._buffers.values(), *tree_leaves(attributes)):
        if isinstance(candidate, torch.Tensor):
            yield candidate


def _is_plain(module: nn.Module, modules: Container[nn.Module]) -> bool:
    """Return whether a shallow copy of a module is safe: it has no hook or attribute that may lead to the original."""
    hooks = module._forward_hooks, module._forward_pre_hooks, module._backward_hooks, module._backward_pre_hooks
    if any(hooks):
        return False
    for name in vars(module).keys() - _OF_EVERY_MODULE:
        for member in _list_members(vars(module)[name]):
            is_outside_module = isinstance(member, nn.Module) and member not in modules
            if is_outside_module and not (member._modules or list(_list_direct_tensors(member))):
                continue  # a module without children or tensors can be shared; transformers wraps functions in these
            is_unbound = isinstance(member, type) or (isinstance(member, FunctionType) and not member.__closure__)
            if callable(member) and not is_unbound:  # a module, a method or a closure may refer to the original model
                return False
    return True


def _list_members(attribute: Any) -> Iterable[Any]:
    if isinstance(attribute, dict):
        return attribute.values()
    return attribute if isinstance(attribute, list | tuple) else [attribute]


def assume_whole_sequences() -> None:
    """Let transformers treat each fake sample as one sequence, so that attention needs no mask.

    Transformers reads the position ids to see whether several sequences are packed into a sample. If the ids have no
    values, it would assume that they are packed.
    """
    if (masking := sys.modules.get("transformers.masking_utils")) and hasattr(masking, "find_packed_sequence_indices"):
        _patch_masking_once(masking)


@cache
def _patch_masking_once(masking: Any) -> None:
    find: Callable[[torch.Tensor], Any] = masking.find_packed_sequence_indices

    def find_if_known(positions: torch.Tensor) -> Any:
        return None if isinstance(positions, FakeTensor) or positions.is_meta else find(positions)

    patch(masking, "find_packed_sequence_indices", find_if_known)
