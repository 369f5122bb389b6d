"""Lets a function, method or constructor that still exists take the arguments of earlier versions too.

The row `"module:name()": "other.module:adapter"` names an adapter, or a tuple of them. An adapter has the old
signature, and gets the calls that do not fit today's. Twinclock's own calls never reach or import one.
"""

import os
import sys
from collections.abc import Callable
from functools import cache, partial, wraps
from inspect import BoundArguments, Parameter, Signature, signature
from pkgutil import resolve_name
from typing import Any

from twinclock_imports import PACKAGES, ROOT

Function = Callable[..., Any]
OUR_FOLDERS = tuple(os.path.join(ROOT, package, "") for package in PACKAGES)


def only_if(is_old: Callable[..., bool]) -> Callable[[Function], Function]:
    """Give an adapter the old calls that also fit today's signature, where they would mean something else.

    Args:
        is_old: recognizes such a call. It takes some of the adapter's parameters, by their names.
    """
    names = signature(is_old).parameters

    def mark_adapter(adapter: Any) -> Function:
        def recognizes(arguments: tuple, options: dict[str, Any]) -> bool:
            given = signature(adapter).bind(*arguments, **options).arguments
            return all(name in given for name in names) and is_old(**{name: given[name] for name in names})

        adapter.recognizes = recognizes
        return adapter

    return mark_adapter


def adapt_field_order(cls: Any, fields: list[str], moved: str, kind: Any) -> Function:
    """Return the adapter of a dataclass that has gained fields between its old ones.

    Args:
        fields: the old fields in their old order.
        moved: the first old field whose position another one has today.
        kind: the type of that field, by which an old call is recognized.
    """
    today = signature(cls).parameters
    old = Signature([Parameter("self", Parameter.POSITIONAL_ONLY), *(today[name] for name in fields)])
    position = 1 + fields.index(moved)

    def initialize(self: Any, *arguments: Any, **options: Any) -> None:
        cls.__init__(self, **dict(zip(fields, arguments, strict=False)), **options)

    def recognizes(arguments: tuple, options: dict[str, Any]) -> bool:
        return position < len(arguments) and isinstance(arguments[position], kind)

    vars(initialize).update(__signature__=old, recognizes=recognizes)
    return initialize


def accept_old_calls(function: Function, adapters_path: str, warn: Callable[[str], None]) -> Function:
    """Return a function that passes each call to `function` or to one of its adapters.

    Args:
        warn: is called with today's parameters when an adapter is used.
    """
    today = signature(function)

    def list_adapters() -> tuple[Any, ...]:
        found = resolve_name(adapters_path)
        return found if isinstance(found, tuple) else (found,)

    @cache
    def list_fitting(count: int, keywords: tuple[str, ...]) -> list[Any]:
        return [each for each in list_adapters() if _fits(each, count, keywords)]

    def choose_adapter(caller: str, arguments: tuple, options: dict[str, Any]) -> Function | None:
        fits_today = _fits(function, len(arguments), tuple(options))
        if fits_today and caller.partition(".")[0] in sys.stdlib_module_names:  # such as our threads and pickles
            return None
        adapters = list_fitting(len(arguments), tuple(options))
        for adapter in adapters:
            if hasattr(adapter, "recognizes") and adapter.recognizes(arguments, options):
                return adapter
        return adapters[0] if adapters and not fits_today else None

    @wraps(function)
    def call(*arguments: Any, **options: Any) -> Any:
        if sys._getframe(1).f_code.co_filename.startswith(OUR_FOLDERS):
            return function(*arguments, **options)
        adapter = choose_adapter(sys._getframe(1).f_globals.get("__name__", ""), arguments, options)
        if adapter is None:
            return function(*arguments, **options)
        warn(", ".join(name for name in today.parameters if name not in ("self", "cls", "_cls")))
        return adapter(*arguments, **options)

    vars(call).update(__signature__=_widen_signature(today, list_adapters), list_adapters=list_adapters)
    return call


def accept_old_calls_of_kernel(kernel: Any, adapters_path: str, warn: Callable[[str], None]) -> None:
    """Let a function of numba take old calls from Python. It stays the same object, which compiled code can call."""
    compiled = wraps(kernel.py_func)(partial(type(kernel).__call__, kernel))
    call: Any = accept_old_calls(compiled, adapters_path, warn)
    kernel.__class__ = type(type(kernel).__name__, (type(kernel),), {"__call__": staticmethod(call)})
    kernel.list_adapters = call.list_adapters


@cache
def _fits(function: Function, count: int, keywords: tuple[str, ...]) -> bool:
    """Return whether a function takes this many arguments by position together with these keywords."""
    try:
        signature(function).bind(*range(count), **dict.fromkeys(keywords))
    except TypeError:
        return False
    return True


def _widen_signature(today: Signature, list_adapters: Callable[[], tuple[Any, ...]]) -> Signature:
    """Return a signature that shows today's parameters and binds old calls too, for code that checks its calls."""

    class WithOldCalls(Signature):
        """Today's signature, which also binds the arguments that an adapter takes."""

        def bind(self, /, *arguments: Any, **options: Any) -> BoundArguments:
            try:
                return super().bind(*arguments, **options)
            except TypeError:
                bound = len(today.parameters) - len(self.parameters)  # `inspect` drops the instance of a method
                for adapter in list_adapters():
                    if _fits(adapter, bound + len(arguments), tuple(options)):
                        return Signature([*signature(adapter).parameters.values()][bound:]).bind(*arguments, **options)
                raise

    return WithOldCalls([*today.parameters.values()], return_annotation=today.return_annotation)
