"""Makes models of fake tensors from one model on the meta device, without running constructors or drawing weights."""

import copy
import sys
from collections.abc import Callable, Container, Iterator
from functools import cache
from types import FunctionType
from typing import Any

import torch
from torch import nn

from harness.environment.patching import patch
from harness.environment.torch_private import FakeTensor, tree_leaves, tree_map_only

_OF_EVERY_MODULE = frozenset(vars(nn.Module()))


def copy_of(model: nn.Module) -> nn.Module:
    """Copy a model's modules, sharing its tensors. For plain modules this is ten times as fast as `copy.deepcopy`."""
    modules = dict.fromkeys(model.modules())
    if not all(_is_plain(module, modules) for module in modules):
        return copy.deepcopy(model, {id(each): each for module in modules for each in _tensors(module)})
    copies: dict[Any, Any] = {module: object.__new__(type(module)) for module in modules}
    for module, new in copies.items():
        state = vars(new)
        for name, value in vars(module).items():
            state[name] = value.copy() if isinstance(value, dict | list | set) else value
        new._modules = {name: copies.get(child) for name, child in module._modules.items()}
    return copies[model]


def give_memory_(model: nn.Module, device: torch.device, held: nn.Module | None = None) -> nn.Module:
    """Replace the meta tensors of a model by uninitialized ones on a device. Tied tensors stay tied.

    Args:
        held: only the tensors of these modules are replaced; None for all.
    """
    made: dict[int, tuple[torch.Tensor, torch.Tensor]] = {}  # keep the old tensor alive, so that its id is not reused
    for module in (model if held is None else held).modules():
        for each in _tensors(module):
            if each.is_meta and id(each) not in made:
                new = torch.empty_strided(each.shape, each.stride(), dtype=each.dtype, device=device)
                made[id(each)] = each, nn.Parameter(new, each.requires_grad) if isinstance(each, nn.Parameter) else new

    def replaced(tensor: Any) -> Any:
        return made.get(id(tensor), (None, tensor))[1]

    own = set((model if held is None else held).modules())
    for module in {*model.modules(), *own}:
        for slots in (module._parameters, module._buffers):
            slots.update({name: replaced(each) for name, each in slots.items()})
        for name in vars(module).keys() - _OF_EVERY_MODULE if module in own else ():
            if any(isinstance(each, torch.Tensor) for each in tree_leaves(vars(module)[name])):
                vars(module)[name] = tree_map_only(torch.Tensor, replaced, vars(module)[name])
    return model


def _tensors(module: nn.Module) -> Iterator[torch.Tensor]:
    others = [vars(module)[name] for name in vars(module).keys() - _OF_EVERY_MODULE]
    for each in (*module._parameters.values(), *module._buffers.values(), *tree_leaves(others)):
        if isinstance(each, torch.Tensor):
            yield each


def _is_plain(module: nn.Module, modules: Container[nn.Module]) -> bool:
    """Return whether a module refers to the other modules of its model only as its children."""
    if module._forward_hooks or module._forward_pre_hooks or module._backward_hooks or module._backward_pre_hooks:
        return False
    for name in vars(module).keys() - _OF_EVERY_MODULE:
        value = vars(module)[name]
        for each in (
            value.values() if isinstance(value, dict) else value if isinstance(value, list | tuple) else [value]
        ):
            if isinstance(each, nn.Module) and each not in modules and not (each._modules or list(_tensors(each))):
                continue  # transformers wraps functions in such modules if the Hub has kernels for them
            if callable(each) and not (
                isinstance(each, type) or (isinstance(each, FunctionType) and not each.__closure__)
            ):
                return False
    return True


def assume_whole_sequences() -> None:
    """Let transformers treat each fake sample as one sequence, so that attention needs no mask.

    Transformers reads the positions to see whether several sequences are packed into a sample, and assumes so if it
    cannot.
    """
    if (masking := sys.modules.get("transformers.masking_utils")) and hasattr(masking, "find_packed_sequence_indices"):
        _replace_once(masking)


@cache
def _replace_once(masking: Any) -> None:
    find: Callable[[torch.Tensor], Any] = masking.find_packed_sequence_indices

    def find_if_known(positions: torch.Tensor) -> Any:
        return None if isinstance(positions, FakeTensor) or positions.is_meta else find(positions)

    patch(masking, "find_packed_sequence_indices", find_if_known)
