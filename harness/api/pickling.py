"""Adapts cloudpickle to write parametrized modules, and to load without changing any class.

A class or function of a notebook or script is stored as bytecode, which only the same version of Python can run.
"""

import dataclasses
import pickle
from collections.abc import Iterator
from contextlib import contextmanager
from types import CodeType
from typing import Any

from cloudpickle import cloudpickle as internals
from torch import nn
from torch.nn.utils import parametrize

from harness.environment.patching import patch
from harness.environment.torch_private import _inject_new_class, _inject_property
from harness.records.migrations.names import find_current_name
from harness.state.script_pickler import ScriptPickler

# The instruction RESUME and its cache, which all code has. Python 3.11 to 3.14 encode them differently from 3.15.
_RESUME = (lambda: None).__code__.co_code[:4]


class Pickler(ScriptPickler):
    """Writes a module with `weight_norm` or the like as its original class, its state and its parametrized names."""

    def reducer_override(self, obj: Any) -> Any:
        """Return how to rebuild a parametrized module. Other objects are left to the base class."""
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


class EarlierBytecode(pickle.UnpicklingError):
    """A pickle holds a class or function of an earlier Python."""


class Unpickler(pickle.Unpickler):
    """Refuses the bytecode of an earlier Python, which this one would misread without any check."""

    def find_class(self, module: str, name: str) -> Any:
        """Return a global that the pickle names. cloudpickle gets the type of code objects from `_builtin_type`."""
        if (module, name) == (internals.__name__, "_builtin_type"):
            return _find_builtin_type
        current = find_current_name(f"{module}.{name}")
        if current != f"{module}.{name}":
            module, _, name = current.rpartition(".")
        return super().find_class(module, name)


def _find_builtin_type(name: str) -> Any:
    return _make_code if name == "CodeType" else internals._builtin_type(name)


def _make_code(*arguments: Any) -> CodeType:
    bytecode = arguments[6]  # `codestring` in the signature of `CodeType`
    if _RESUME not in bytecode:
        raise EarlierBytecode
    return CodeType(*arguments)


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
