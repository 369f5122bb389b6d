"""An import hook that serves the old names of `moved.py`. It imports nothing until an old name is used."""

import os
import sys
import warnings
from collections.abc import Sequence
from functools import partial, reduce
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from operator import attrgetter
from types import CodeType, ModuleType
from typing import Any

from harness.deprecated.moved import MOVED
from harness.deprecated.subclasses import ADAPTERS, needs_adapter
from twinclock_imports import ROOT
from twinclock_imports.shared_names import OurLoader, claimed
from twinclock_imports.users_modules import has_ours, is_ours, users_module


def install() -> None:
    """Make the old names importable in this process."""
    if not any(isinstance(finder, OldNameFinder) for finder in sys.meta_path):
        sys.meta_path.insert(0, OldNameFinder(MOVED, ROOT, claimed))


def current_name(path: str) -> str:
    """Return today's dotted name of a class or function, such as a `_target_` of a stored run. Nothing is imported.

    >>> current_name("harness.data.Partitioned"), current_name("torch.optim.SGD")
    ('harness.sampling.policies.Partitioned', 'torch.optim.SGD')
    """
    module, _, name = path.rpartition(".")
    return _TABLE.current_attribute(module, name) if module else path


class Table:
    """Resolves the rows of `harness.deprecated.moved`."""

    def __init__(self, rows: dict[str, str]) -> None:
        self.modules = {old: new for old, new in rows.items() if ":" not in old}
        self.names: dict[str, dict[str, tuple[str, str]]] = {}  # maps each current module to the rows of its old names
        for old, new in rows.items():
            module, _, name = old.partition(":")
            if name:
                self.names.setdefault(self.current(module), {})[name] = (old, new)

    def current(self, module: str) -> str:
        """Return the current name of a module, from its own row or the row of its nearest parent package."""
        package = module
        while package and package not in self.modules:
            package = package.rpartition(".")[0]
        return self.current(self.modules[package] + module.removeprefix(package)) if package else module

    def current_attribute(self, module: str, name: str) -> str:
        """Return today's dotted name of a module's attribute."""
        module = self.current(module)
        rows = self.names.get(module, {})
        new = rows[name][1] if name in rows else f"{rows['*'][1]}:{name}" if "*" in rows else ""
        return self.current_attribute(*new.split(":")) if ":" in new and " " not in new else f"{module}.{name}"


class OldNameFinder:
    """Finds modules that have moved, and adds old names to modules that lost them. Users' modules are left alone.

    Args:
        root: the folder of the packages that the rows are about.
        packages: the packages in `root` that Twinclock has claimed in this process.
    """

    def __init__(self, rows: dict[str, str], root: str, packages: set[str]) -> None:
        self._table = Table(rows)
        self._root = root
        self._packages = packages

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Return how to load a module that the table mentions, and None for any other."""
        if name.partition(".")[0] not in self._packages:
            return None
        current = self._table.current(name)
        if current == name and name not in self._table.names:
            return None
        new = self._ours(current)
        if new is None:
            return None
        if current == name:
            new.loader = _WithOldNames(name, str(new.origin), self._table.names[name])
            return new
        if not has_ours(name) and users_module(name):
            return None
        loader: Any = _Alias(new, self._table)
        return ModuleSpec(name, loader, origin=new.origin, is_package=bool(new.submodule_search_locations))

    def _ours(self, name: str) -> ModuleSpec | None:
        folder, _, last = os.path.join(self._root, *name.split(".")).rpartition(os.sep)
        is_there = any(os.path.isfile(f"{folder}/{last}{end}") for end in (".py", "/__init__.py"))
        return PathFinder.find_spec(name, [folder]) if is_there else None


class _Alias:
    """Loads an old module name as an alias of the new module, so that classes and state exist only once."""

    def __init__(self, new: Any, table: Table) -> None:
        self._new = new
        self._table = table

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        new = import_module(self._new.name)
        if self._new.submodule_search_locations is None:
            _warn(module.__name__, new.__name__)
            sys.modules[module.__name__] = new
            return
        # A package's modules may have moved to different packages, so the old package stays a separate object.
        public = [name for name, each in vars(new).items() if name[0] != "_" and not isinstance(each, ModuleType)]
        vars(module).update(__all__=public, __getattr__=partial(self._of_package, module.__name__, new))

    def get_code(self, name: str) -> CodeType:
        """Return the code that `python -m` runs. The commands keep their short names, such as `harness.compare`."""
        if not name.endswith(".__main__"):
            _warn(name, self._new.name)
        return self._new.loader.get_code(self._new.name)

    def _of_package(self, old: str, new: ModuleType, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(f"module {old!r} has no attribute {name!r}")
        found = (
            sys.modules.get(self._table.current(f"{old}.{name}")) if f"{old}.{name}" in self._table.modules else None
        )
        found = found or getattr(new, name)
        _warn(f"{old}.{name}", found.__name__ if isinstance(found, ModuleType) else f"{new.__name__}.{name}")
        return found


class _WithOldNames(OurLoader):
    """Loads a module as usual, then adds old names to it and to its classes."""

    def __init__(self, name: str, path: str, rows: dict[str, tuple[str, str]]) -> None:
        super().__init__(name, path)
        self._rows = rows

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        vars(module)["__getattr__"] = partial(self._old_name, vars(module).get("__getattr__"))
        members: dict[type, list[OldMember]] = {}
        for name, row in self._rows.items():
            owner, _, attribute = name.partition(".")
            if name.endswith("()"):
                _accept_old_calls(module, name.removesuffix("()"), row[1])
            elif attribute:
                cls = vars(module)[owner]
                member = OldMember(cls, *row)
                setattr(cls, attribute, member)
                members.setdefault(cls, []).append(member)
        for cls, own in members.items():
            _watch_subclasses(cls, own)

    def _old_name(self, own_getattr: Any, name: str) -> Any:
        if name in self._rows:
            return _successor(*self._rows[name])
        is_module = any(os.path.exists(os.path.join(os.path.dirname(self.path), name + end)) for end in ("", ".py"))
        if "*" in self._rows and name[0] != "_" and not is_module and hasattr(import_module(self._rows["*"][1]), name):
            return _successor(f"{self.name}:{name}", f"{self._rows['*'][1]}:{name}")
        if own_getattr:
            return own_getattr(name)
        raise AttributeError(f"module {self.name!r} has no attribute {name!r}")


class OldMember:
    """An old method or attribute of a class, which a row leads from `old` to `new`."""

    def __init__(self, owner: type, old: str, new: str) -> None:
        self.new = new
        self._old = old
        self._owner = owner
        self._name = old.rpartition(".")[2]

    def __get__(self, instance: Any, owner: type) -> Any:
        if " " in self.new:
            raise AttributeError(f"{self._old.replace(':', '.')} was removed: {self.new}")
        if ":" in self.new:
            found = _successor(self._old, self.new)
            return found.__get__(instance, owner) if hasattr(found, "__get__") else found
        if instance is None and not hasattr(owner, self.new):  # only an instance has it, or a member of one
            return self
        _warn(self._old, self.new)
        subject = owner if instance is None else instance
        overrides = self._list_overrides(owner)
        if overrides and "." not in self.new:  # an override calls `super()`, and must not reach itself by the new name
            last = max(index for index, each in enumerate(owner.__mro__) if self._is_replaced_in(each, overrides))
            subject = super(owner.__mro__[last], subject)
        return attrgetter(self.new)(subject)

    def adopt_override(self, cls: type) -> None:
        """Let today's code call a subclass's override of this method, or else warn that nothing calls it."""
        overrides = self._list_overrides(cls)
        inherited = [each for base in cls.__bases__ for each in self._list_overrides(base)]
        if not overrides or overrides[0] in inherited or self.new in vars(cls) or self._name in _NEVER_CALLED:
            return
        if self.new.isidentifier() and hasattr(self._owner, self.new):
            if self._can_replace_successor(overrides[0]):
                _warn(self._old, self.new)
                setattr(cls, self.new, overrides[0])
        elif not self._has_subclass_adapter(cls):
            _show_warning(
                f"{cls.__qualname__}.{self._name} overrides a method that Twinclock no longer calls, so it has no "
                f"effect on a run unless your own code calls it: see {self.new.replace(':', '.')}",
                UserWarning,
            )

    def _can_replace_successor(self, method: Any) -> bool:
        """Return False for a user's own method that only happens to have the old name."""
        from inspect import isfunction, signature  # noqa: PLC0415 - every process imports this module

        successor = getattr(self._owner, self.new)
        if not (isfunction(method) and isfunction(successor)):
            return True
        required = [each for each in signature(successor).parameters.values() if each.default is each.empty]
        try:
            signature(method).bind(*required)
        except TypeError:
            return False
        return self.new not in method.__code__.co_names

    def _list_overrides(self, cls: type) -> list[Any]:
        """Return the methods and properties by which users' classes hide this member in `cls`, the nearest first."""
        if self._owner not in cls.__mro__:
            return []
        before = cls.__mro__[: cls.__mro__.index(self._owner)]
        found = [vars(each)[self._name] for each in before if self._name in vars(each) and not is_ours(each.__module__)]
        return [each for each in found if hasattr(each, "__get__") and not isinstance(each, OldMember)]

    def _is_replaced_in(self, cls: type, overrides: list[Any]) -> bool:
        return any(vars(cls).get(name) is each for name in (self._name, self.new) for each in overrides)

    def _has_subclass_adapter(self, cls: type) -> bool:
        return any(self._name in each.members and needs_adapter(cls, each) for each in ADAPTERS)


def _watch_subclasses(owner: Any, members: list[OldMember]) -> None:
    """Show each new subclass of a class to the class's old members."""
    own_hook = vars(owner).get("__init_subclass__")

    def init_subclass(cls: Any, **options: Any) -> None:
        hook = own_hook.__get__(None, cls) if own_hook else super(owner, cls).__init_subclass__
        hook(**options)
        for member in members:
            member.adopt_override(cls)

    owner.__init_subclass__ = classmethod(init_subclass)


def _accept_old_calls(module: ModuleType, path: str, adapters_path: str) -> None:
    """Replace a function, a method or the constructor of a class by one that takes its old arguments too."""
    from harness.deprecated import old_calls  # noqa: PLC0415 - it imports inspect, which is slow

    def warn(parameters: str) -> None:
        _warn(f"{module.__name__}.{path} with these arguments", f"{path}({parameters})")

    *owners, name = path.split(".")
    owner: Any = reduce(getattr, owners, module)
    if isinstance(getattr(owner, name), type):
        owner = getattr(owner, name)
        name = "__new__" if issubclass(owner, tuple) else "__init__"
    stored = vars(owner).get(name) or getattr(owner, name)
    if hasattr(stored, "py_func"):
        old_calls.accept_old_calls_of_kernel(stored, adapters_path, warn)
    elif isinstance(stored, staticmethod | classmethod):
        setattr(owner, name, type(stored)(old_calls.accept_old_calls(stored.__func__, adapters_path, warn)))
    else:
        setattr(owner, name, old_calls.accept_old_calls(stored, adapters_path, warn))


def _successor(old: str, new: str) -> Any:
    if " " in new:
        raise ImportError(f"{old.replace(':', '.')} was removed: {new}")
    _warn(old, new)
    module, _, name = new.partition(":")
    return reduce(getattr, name.split("."), import_module(module))


def _warn(old: str, new: str) -> None:
    _show_warning(f"{old} is deprecated, use {new}".replace(":", "."), DeprecationWarning)


def _show_warning(message: str, category: type[Warning]) -> None:
    """Warn at the line that used the old name. Python shows the warning by default if that is in the main script."""
    frame = sys._getframe()
    while frame.f_back and f"{frame.f_globals.get('__name__')}.".startswith(_PASS_ON):
        frame = frame.f_back
    module = frame.f_globals.get("__name__", "")
    warnings.warn_explicit(
        message,
        category,
        frame.f_code.co_filename,
        frame.f_lineno,
        "__main__" if module in _READ_USER_INPUT else module,
        frame.f_globals.setdefault("__warningregistry__", {}),
    )


# Modules that lie between the use of an old name and its warning.
_PASS_ON = (__name__, "harness.deprecated.old_calls.", "importlib.", "_frozen_importlib", "abc.")
# Hooks that the last release did not call either, so that an override loses nothing.
_NEVER_CALLED = ("bytes_per_update", "staleness_bound")
# Modules that import names which users type.
_READ_USER_INPUT = ("runpy", "harness.settings.build", "hydra._internal.utils")
_TABLE = Table(MOVED)
