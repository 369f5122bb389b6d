"""State that modules keep outside of parameters and buffers, such as a counter of forward passes."""

import weakref
from collections.abc import Iterable, Mapping
from typing import Any

import torch
from torch import nn

from harness.state.stateful import can_overwrite, load_, state_of

Counters = Mapping[tuple[str, str], float]  # keyed by the module's path and the attribute's name


class ModuleAttributes:
    """Tracks changes to the number, tensor and generator attributes of a model's modules, and their extra state."""

    def __init__(self, model: nn.Module) -> None:
        # The references are weak, since a pipeline stage frees the modules of other stages.
        self._modules = weakref.WeakValueDictionary(dict(model.named_modules()))
        self._initial = {path: _read_versions(module) for path, module in self._modules.items()}

    def state_dict(self) -> dict[str, Any]:
        """Return the attributes that have changed, and the extra states, by the path of their module."""
        changed = {}
        extra = {}
        for path, module in self._modules.items():
            versions = _read_versions(module)
            names = [name for name, version in versions.items() if version != self._initial[path].get(name)]
            changed[path] = {name: state_of(getattr(module, name)) for name in names}
            if has_extra_state(module):
                extra[path] = module.get_extra_state()
        return {"changed": {path: attributes for path, attributes in changed.items() if attributes}, "extra": extra}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Restore what `state_dict` has returned."""
        for path, module in self._modules.items():
            for name, value in state["changed"].get(path, {}).items():
                present = getattr(module, name, None)
                if isinstance(present, torch.Generator) or can_overwrite(present, value):
                    load_(present, value)
                else:
                    module.__dict__[name] = value
            if path in state["extra"]:
                module.set_extra_state(state["extra"][path])


def has_extra_state(module: nn.Module) -> bool:
    """Return whether a module's class defines `get_extra_state`."""
    return type(module).get_extra_state is not nn.Module.get_extra_state


def counters(modules: Iterable[tuple[str, nn.Module]]) -> Counters:
    """Return the values that may count a model's passes: number attributes and scalar buffers, except BatchNorm's."""
    values: dict[tuple[str, str], float] = {}
    for path, module in modules:
        values |= {(path, name): value for name, value in vars(module).items() if type(value) in (bool, int, float)}
        for name, buffer in module._buffers.items():
            is_of_batch_norm = name in ("num_batches_tracked", "running_mean", "running_var")
            if buffer is not None and buffer.numel() == 1 and not is_of_batch_norm:
                values[path, name] = buffer.item()
    return values


def set_counters_(model: nn.Module, values: Counters) -> None:
    """Set a model's counters to the values that `counters` has returned for another model."""
    modules = dict(model.named_modules())
    for (path, name), value in values.items():
        if path in modules and (buffer := dict(modules[path]._buffers).get(name)) is not None:
            buffer.fill_(value)
        elif path in modules:
            setattr(modules[path], name, value)


def _read_versions(module: nn.Module) -> dict[str, object]:
    """Return a version for each attribute that can be saved: a value that changes when the attribute does."""
    versions: dict[str, object] = {}
    for name, value in vars(module).items():
        if type(value) in (bool, int, float):
            versions[name] = value
        elif isinstance(value, torch.Generator):
            versions[name] = hash(value.get_state().numpy().tobytes())
        elif type(value) is torch.Tensor and not value.requires_grad:
            versions[name] = object()  # always counts as changed, since writes through `.data` leave no trace
    return versions
