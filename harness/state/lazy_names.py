"""Reads the globals that a function uses, including those of a `lazy import`.

Until its first use, a lazy name is a placeholder in its module's globals. Only the names that a function's code loads
are resolved here, since the user has made the others lazy to avoid their import.
"""

import dis
import sys
import types
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

_LOADS = ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS")  # the last two occur in the bodies of classes


def read_globals(function: types.FunctionType) -> list[Any]:
    """Return the globals that a function's code names, after importing the lazy ones that it loads."""
    namespace = function.__globals__
    names = list_names(function.__code__)
    values = []
    for name in filter(namespace.__contains__, names):
        if type(namespace[name]) is not types.LazyImportType:
            values.append(namespace[name])
        elif _loads_global(function.__code__, name):  # else it is the name of an attribute
            values.append(read_name(namespace, name))
    for value in values:
        _import_submodules(value, names)
    return values


def read_name(namespace: dict[str, Any], name: str) -> Any:
    """Return a module's global, or None. A lazy import is carried out, as at the name's first use.

    If that import fails or exits, the placeholder stays and is returned, since the code may never reach the name.
    """
    if type(namespace.get(name)) is types.LazyImportType:
        with suppress(Exception, SystemExit):
            namespace[name] = namespace[name].resolve()
    return namespace.get(name)


def list_names(code: types.CodeType) -> list[str]:
    """Return the names of the globals and attributes in some code, and then those in its inner functions."""
    return list(dict.fromkeys(name for inner in _walk_code(code) for name in inner.co_names))


def _walk_code(code: types.CodeType) -> Iterator[types.CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from _walk_code(constant)


def _loads_global(code: types.CodeType, name: str) -> bool:
    instructions = (instruction for inner in _walk_code(code) for instruction in dis.get_instructions(inner))
    return any(instruction.opname in _LOADS and instruction.argval == name for instruction in instructions)


def _import_submodules(package: Any, names: Sequence[str]) -> None:
    """Carry out each `lazy import package.name` for these names, since it leaves no placeholder of its own."""
    if type(package) is not types.ModuleType:
        return
    for name in names:
        if f"{vars(package).get('__name__')}.{name}" in sys.lazy_modules:
            with suppress(Exception, SystemExit):
                _import_submodules(getattr(package, name), [other for other in names if other != name])
