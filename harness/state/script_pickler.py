"""Adapts cloudpickle to what Python evaluates only on demand: lazy imports, annotations and type aliases."""

import annotationlib
import types
from annotationlib import Format, ForwardRef, get_annotations  # noqa: TID251
from functools import cached_property, partial
from typing import Any, TypeAliasType, TypeVar

import cloudpickle

from harness.state.lazy_names import read_globals


class ScriptPickler(cloudpickle.Pickler):
    """Writes the functions and classes of a script, whatever their annotations name and however they import."""

    @cached_property
    def _aliases(self) -> set[TypeAliasType]:
        """The type aliases that it has begun to write."""
        return set()

    def reducer_override(self, obj: Any) -> Any:
        """Return how to rebuild a part of an annotation or a failed import. Other objects are left to cloudpickle."""
        if isinstance(obj, ForwardRef):  # it refers to the namespace of its class, which is being pickled
            return ForwardRef, (obj.__forward_arg__,)
        if isinstance(obj, TypeAliasType) and obj.__module__ == "__main__":  # other processes cannot import it
            if obj in self._aliases:  # a finished one is not reduced again, so this alias contains itself
                return ForwardRef, (obj.__name__,)
            self._aliases.add(obj)
            value = annotationlib.call_evaluate_function(obj.evaluate_value, Format.FORWARDREF)
            return partial(TypeAliasType, type_params=obj.__type_params__), (obj.__name__, value)
        if isinstance(obj, TypeVar) and not _can_evaluate(obj, "__bound__", "__constraints__"):
            return TypeVar, (obj.__name__,)
        if type(obj) is types.LazyImportType:  # its import has failed, and fails again only if the code reaches it
            return import_lazily, (repr(obj).split("'")[1],)  # only its text has its name: <lazy_import 'a.b'>
        return super().reducer_override(obj)

    def _dynamic_function_reduce(self, function: types.FunctionType) -> Any:
        """Return how to rebuild a function that no other process can import, with the globals that it uses."""
        read_globals(function)
        if _can_evaluate(function, "__annotations__"):
            return super()._dynamic_function_reduce(function)
        annotate = function.__annotate__
        try:
            function.__annotations__ = get_annotations(function, format=Format.STRING)
        except TypeError:  # even the text of `"Tensor" | None` is out of reach
            function.__annotations__ = {}
        try:
            return super()._dynamic_function_reduce(function)
        finally:
            function.__annotate__ = annotate  # this also drops the strings


def import_lazily(module: str) -> Any:
    """Return the placeholder that `lazy import module` makes."""
    namespace: dict[str, Any] = {}
    exec(f"lazy import {module} as placeholder", namespace)  # Python allows it only at the top of a module
    return namespace["placeholder"]


def _can_evaluate(owner: object, *attributes: str) -> bool:
    """Return whether some annotations have values. Those with a name that only type checkers import have none."""
    try:
        for attribute in attributes:
            getattr(owner, attribute)
    except Exception:  # an annotation is the user's code
        return False
    return True
