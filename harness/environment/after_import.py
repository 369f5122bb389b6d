"""Changes a package as soon as it is imported, so that programs that do not use it never wait for it."""

import sys
from collections.abc import Callable
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType
from typing import Any


def after_import(name: str, change: Callable[[ModuleType], object]) -> None:
    """Call `change` with a module once it has been imported, which may be now."""
    if name in sys.modules:
        change(sys.modules[name])
    else:
        sys.meta_path.insert(0, _Finder(name, change))


class _Finder:
    """Lets the other finders find one module, and adds a call to its loader."""

    def __init__(self, name: str, change: Callable[[ModuleType], object]) -> None:
        self._name = name
        self._change = change
        self._is_finding = False  # True while importlib's `find_spec` asks all finders, this one among them

    def find_spec(self, name: str, *_: Any) -> ModuleSpec | None:
        if name != self._name or self._is_finding:
            return None
        self._is_finding = True
        try:
            spec = find_spec(name)
        finally:
            self._is_finding = False
        if spec is not None and spec.loader is not None:
            execute = spec.loader.exec_module

            def execute_and_change(module: ModuleType) -> None:
                execute(module)
                if module.__name__ == name:  # a loader may serve other modules too
                    self._change(module)

            spec.loader.exec_module = execute_and_change  # type: ignore[method-assign]
        return spec
