"""State that modules keep outside of parameters and buffers, such as a counter of forward passes."""

import weakref
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

import torch
from torch import nn

from harness.environment.torch_private import _disable_current_modes
from harness.state.attribute_values import (
    EXTRA_STATE,
    SUFFIX,
    Encoder,
    encode_attribute,
    list_registered,
    load_attribute_,
    read_attribute,
)
from harness.state.kept_attributes import locate_attributes
from harness.state.stateful import can_overwrite, load_

Counters = Mapping[tuple[str, str], float]  # keyed by the module's path and the attribute's name
Attribute = tuple[str, str]  # the path of a module, and a name in it

LOADED = "_loaded_attributes"  # the module attribute with the names of those that a file of weights has set


class AttributeRoles(NamedTuple):
    """The kinds of a model's attributes, as dry runs have found them (harness/problems/changed_attributes.py).

    Args:
        changed: those that forward passes change.
        activations: those that hold an activation which a later pass reads. Other activations are not saved.
        caches: those that a new model computes by itself. Snapshots of a split model lack them, since a rank's cache
            may cover only its own heads or positions.
        rebuilt: the caches that are never saved, since a part of them cannot be.
        of_batch: those that belong to the last batch, such as a hidden state. Only checkpoints have them.
        logs: those that grow in every pass, and that evaluation does not need. Only checkpoints have them.
    """

    changed: tuple[Attribute, ...] = ()
    activations: tuple[Attribute, ...] = ()
    caches: tuple[Attribute, ...] = ()
    rebuilt: tuple[Attribute, ...] = ()
    of_batch: tuple[Attribute, ...] = ()
    logs: tuple[Attribute, ...] = ()


class ModuleAttributes:
    """Tracks changes to the attributes of a model's modules, and to their extra state.

    Args:
        roles: None for a model whose code is a library's. Its snapshots then have no attributes.
        is_split: whether the rank computes only a part of the model.
    """

    def __init__(self, model: nn.Module, roles: AttributeRoles | None = None, is_split: bool = False) -> None:
        # The references are weak, since a pipeline stage frees the modules of other stages.
        self._modules = weakref.WeakValueDictionary(dict(model.named_modules()))
        self._trained: list[nn.Module] = []  # keeps this rank's own modules alive
        self._is_evaluated = roles is not None
        self._roles = roles or AttributeRoles()
        self._unevaluated = {*self._roles.of_batch, *self._roles.logs, *(self._roles.caches if is_split else ())}
        self._initial = self._read_versions()

    def begin_training(self, elsewhere: Collection[str] = ()) -> None:
        """Take the changes so far for the algorithm's set-up, such as a rank's own number of heads, and ignore them.

        Args:
            elsewhere: the paths of the modules that only other stages of a pipeline run.
        """
        if self._is_evaluated:  # the last snapshot may be taken after the algorithm has returned
            foreign = {id(self._modules[path]) for path in elsewhere if path in self._modules}
            self._trained = [
                module for module in self._modules.values() if foreign.isdisjoint(map(id, module.modules()))
            ]
        versions = self._read_versions()
        for attribute in self._roles.changed:  # the set-up may have taken a forward pass
            versions[attribute] = self._initial.get(attribute)
        self._initial = versions

    def encode_for_snapshot(self) -> dict[str, torch.Tensor]:
        """Return the attributes that an evaluated or a saved model needs, under their names among buffers."""
        if not self._is_evaluated:
            return {}
        attributes = dict.fromkeys(self._list_changed(self._unevaluated))
        for path, module in self._modules.items():
            attributes |= dict.fromkeys((path, name) for name in vars(module).get(LOADED, ()))
        wanted = [(path, name) for path, name in attributes if name != "training"]  # evaluation sets the mode itself
        encoded = self._encode(attribute for attribute in wanted if attribute not in self._unevaluated)
        return {f"{path}.{name}{SUFFIX}".removeprefix("."): value for (path, name), value in encoded.items()}

    def state_dict(self) -> dict[str, Any]:
        """Return the attributes that have changed, and the extra states, by the path of their module."""
        state: dict[str, Any] = {"changed": {}, "encoded": {}, "extra": {}}
        nested = []
        for path, name in self._list_changed():
            value = vars(self._modules[path]).get(name)
            if _is_simple(value):
                state["changed"].setdefault(path, {})[name] = value
            elif name != EXTRA_STATE:
                nested.append((path, name))
        for (path, name), encoded in self._encode(nested).items():
            state["encoded"].setdefault(path, {})[name] = encoded
        for path, module in self._modules.items():
            if has_extra_state(module):
                state["extra"][path] = module.get_extra_state()
        return state

    def load_state_dict(self, state: Mapping[str, Any], device: torch.device) -> None:
        """Restore what `state_dict` has returned. `device` gets the tensors that were not on the CPU."""
        for path, module in self._modules.items():
            for name, value in state["changed"].get(path, {}).items():
                present = getattr(module, name, None)
                if isinstance(present, torch.Generator) or can_overwrite(present, value):
                    load_(present, value)
                else:
                    module.__dict__[name] = value
            for name, encoded in state.get("encoded", {}).get(path, {}).items():
                load_attribute_(module, name, encoded, device)
            if path in state["extra"]:
                module.set_extra_state(state["extra"][path])

    def _list_changed(self, skipped: Collection[Attribute] = ()) -> list[Attribute]:
        changed = []
        for attribute, version in self._read_versions(skipped).items():
            if version != self._initial.get(attribute) and attribute not in self._roles.rebuilt:
                changed.append(attribute)
        return changed

    def _encode(self, attributes: Iterable[Attribute]) -> dict[Attribute, torch.Tensor]:
        registered = list_registered(list(self._modules.values()))
        encoded = {}
        for path, name in attributes:
            encoder = Encoder(registered, has_activations=(path, name) in self._roles.activations)
            encoded[path, name] = encode_attribute(self._modules[path], name, encoder)
        return encoded

    def _read_versions(self, skipped: Collection[Attribute] = ()) -> dict[Attribute, object]:
        """Return a version for each attribute that can be saved: a value that changes when the attribute does."""
        registered = list_registered(list(self._modules.values()))
        versions: dict[Attribute, object] = {}
        with _disable_current_modes():
            for path, name, value in self._list_attributes():
                if (path, name) in skipped:
                    continue
                if type(value) is torch.Tensor and value.layout != torch.strided and not value.requires_grad:
                    versions[path, name] = object()  # it has no checksum, so it always counts as changed
                    continue
                encoder = Encoder(registered, (path, name) in self._roles.activations, has_values=False)
                text = encoder.dump(value)
                if () not in encoder.kept:
                    versions[path, name] = hash(text)
        return versions

    def _list_attributes(self) -> Iterator[tuple[str, str, Any]]:
        for path, module in self._modules.items():
            names = [name for name in locate_attributes(module, tensors_too=False) if name != LOADED]
            for name in [*names, EXTRA_STATE] if has_extra_state(module) else names:
                yield path, name, read_attribute(module, name)


def _is_simple(value: Any) -> bool:
    """Return whether a checkpoint holds a value as it is."""
    return type(value) in (bool, int, float) or (type(value) is torch.Tensor and not value.requires_grad)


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
