"""Adapts cloudpickle to write parametrized modules, which torch refuses, and to load without changing any class."""

import dataclasses
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import cloudpickle
from cloudpickle import cloudpickle as internals
from torch import nn
from torch.nn.utils import parametrize

from harness.environment.patching import patch
from harness.environment.torch_private import _inject_new_class, _inject_property


class Pickler(cloudpickle.Pickler):
    """Writes a module with `weight_norm` or the like as its original class, its state and its parametrized names."""

    def reducer_override(self, obj: Any) -> Any:
        """Return how to rebuild a parametrized module. Other objects are left to cloudpickle."""
        if obj is dataclasses.MISSING:  # a copy would count as the default of a dataclass's field
            return getattr, (dataclasses, "MISSING")
        is_parametrized = isinstance(obj, nn.Module) and "parametrizations" in vars(obj).get("_modules", ())
        if not is_parametrized:
            return super().reducer_override(obj)
        original_class: Any = parametrize.type_before_parametrizations(obj)
        tensor_names = list(vars(obj)["_modules"]["parametrizations"])
        # Unpickling calls `parametrized` with these two arguments, and then sets the state of the result.
        return parametrized, (original_class, tensor_names), original_class.__getstate__(obj)


def parametrized(original: type[nn.Module], names: list[str]) -> nn.Module:
    """Return a module without state, of the class that `register_parametrization` makes for these tensors."""
    module = original.__new__(original)
    _inject_new_class(module)
    for name in names:
        _inject_property(module, name)
    return module


@contextmanager
def protect_classes() -> Iterator[None]:
    """Let a block unpickle objects of a notebook's or a script's classes without changing any class that exists.

    cloudpickle recognises such a class by an id, and would replace its methods by copies whose globals date from the
    time of pickling. In this block an object gets the class as it is now. A class that this process lacks is created,
    and forgotten after the block, since another run may have stored other globals under the same id.
    """
    by_id = internals._DYNAMIC_CLASS_TRACKER_BY_ID
    existing = dict(by_id)
    overwrite_class = internals._class_setstate

    def set_state(kind: type, state: Any) -> type:
        is_existing = any(kind is cls for cls in existing.values())
        return kind if is_existing else overwrite_class(kind, state)

    try:
        with patch(internals, "_class_setstate", set_state):
            yield
    finally:
        for key in set(by_id) - set(existing):
            internals._DYNAMIC_CLASS_TRACKER_BY_CLASS.pop(by_id.pop(key), None)
