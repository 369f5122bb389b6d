"""Takes the wrappers of `torch.compile` out of a model, and compiles the wrapped modules in place.

A wrapper hides its module's class, and adds `_orig_mod` to all names below it. Without wrappers, patterns of names,
pipelines and tensor plans see the model as its author has written it.
"""

from collections.abc import Callable, Iterable
from fnmatch import fnmatchcase
from functools import partial
from itertools import count
from typing import Any

import torch
from torch import nn

WRAPPED = "_orig_mod"  # the name of the module inside a wrapper
_TABLES = [name for name, value in vars(nn.Module()).items() if isinstance(value, dict | set)]  # of hooks and members
_part_numbers = count()


class _CompiledCall:
    """Calls a module with its `forward` compiled. As with a wrapper, hooks such as FSDP's stay outside of the graph.

    Args:
        compile_function: compiles a function with the options that the user has given to `torch.compile`.
    """

    def __init__(self, module: nn.Module, compile_function: Callable[[Callable], Callable]) -> None:
        self.compile_function = compile_function
        self._module = module
        self._eager = module.forward
        self._compiled = compile_function(module.forward)

    def find_forward(self) -> Callable:
        """Return the compiled `forward`, or the one by which a technique has replaced it, which may communicate."""
        forward = self._module.forward
        return self._compiled if forward == self._eager else forward

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        module = self._module
        if torch.compiler.is_compiling() or self.find_forward() is not self._compiled:
            return module._call_impl(*args, **kwargs)
        attributes = vars(module)
        was_set = "forward" in attributes
        attributes["forward"] = self._compiled  # only during the call, since others read it to learn what a module does
        try:
            return module._call_impl(*args, **kwargs)
        finally:
            if was_set:
                attributes["forward"] = self._eager
            else:
                attributes.pop("forward", None)


def matches_name(name: str, pattern: str) -> bool:
    """Return whether a name matches a shell pattern, which may have been written for the model with its wrappers.

    >>> matches_name("0.weight", "0.*"), matches_name("0.weight", "_orig_mod.0.*"), matches_name("1.weight", "0.*")
    (True, True, False)
    """
    return fnmatchcase(name, pattern) or fnmatchcase(name, drop_wrapper_names(pattern))


def drop_wrapper_names(name: str) -> str:
    """Return a name or a pattern without the parts that the wrappers add."""
    return ".".join(part for part in name.split(".") if part != WRAPPED)


def is_wrapper(module: object) -> bool:
    """Return whether `torch.compile` has returned this module. Importing its class would take a second."""
    return any(kind.__name__ == "OptimizedModule" for kind in type(module).__mro__)


def _is_removable(module: Any) -> bool:
    """Return whether a module is a wrapper that compiles. That of `torch.compiler.disable` must stay."""
    return is_wrapper(module) and type(module.dynamo_ctx).__name__ != "DisableContext"


def has_wrappers(model: nn.Module) -> bool:
    """Return whether a model or one of its modules is a wrapper of `torch.compile`."""
    return any(map(_is_removable, model.modules()))


def remove_wrappers_(model: Any) -> nn.Module:
    """Return the model without its wrappers. Their modules stay compiled, and take over their hooks."""
    if _is_removable(model):
        module = remove_wrappers_(model._orig_mod)
        for name in _TABLES:
            vars(module)[name].update(vars(model)[name])
            vars(model)[name].clear()  # the user may still call the wrapper, and its hooks must not run twice
        model._modules[WRAPPED] = module._modules.pop(WRAPPED)
        _compile_(module, model.dynamo_ctx)
        return module
    for name, child in list(model._modules.items()):
        if child is not None and has_wrappers(child):
            model._modules[name] = remove_wrappers_(child)
    return model


def is_compiled(module: nn.Module) -> bool:
    """Return whether a module has been inside a wrapper."""
    return isinstance(module._compiled_call_impl, _CompiledCall)


def get_forward(module: nn.Module) -> Callable:
    """Return the `forward` that a call of a module runs, for code that wraps it and should keep it compiled."""
    call = module._compiled_call_impl
    return call.find_forward() if isinstance(call, _CompiledCall) else module.forward


def compile_copy_(copied: nn.Module, original: nn.Module) -> None:
    """Compile a deep copy of a model where the original is compiled, which torch does not copy."""
    for module, source in zip(copied.modules(), original.modules(), strict=True):
        if isinstance(call := source._compiled_call_impl, _CompiledCall):
            _compile_(module, call.compile_function)


def compile_parts_(parts: Iterable[nn.Sequential], model: nn.Module) -> None:
    """Compile the parts into which a model was cut, as far as they come from a compiled module that no longer runs."""
    for part in parts:
        called = set(part.modules())
        for module in model.modules():
            if not isinstance(call := module._compiled_call_impl, _CompiledCall) or module in called:
                continue
            inside = set(module.parameters())
            for piece in [part] if inside.issuperset(part.parameters()) else part:
                weights = set(piece.parameters())
                if weights and weights <= inside and not is_compiled(piece):
                    _compile_(piece, partial(_compile_separately, call.compile_function))


def _compile_separately(compile_function: Callable[[Callable], Callable], function: Callable) -> Callable:
    """Compile a function through code of its own.

    Torch keeps only eight graphs for a piece of code, and the parts of a model all have that of `nn.Sequential`.
    """

    def call(*args: Any, **kwargs: Any) -> Any:
        return function(*args, **kwargs)

    call.__code__ = call.__code__.replace(co_name=f"part_{next(_part_numbers)}")
    return compile_function(call)


def _compile_(module: nn.Module, compile_function: Callable[[Callable], Callable]) -> None:
    module._compiled_call_impl = _CompiledCall(module, compile_function)  # as `nn.Module.compile` sets it
