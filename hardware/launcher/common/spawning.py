"""Take over the calls by which a script starts processes; `role.py` decides whether those are its ranks.

A process has to be set up before it runs. For that, this module looks at what its function is able to call.

If the function can call `init_process_group`, or belongs to a library, the process gets its own `RANK` and
`WORLD_SIZE`. Otherwise it has those of its parent until it makes a group. A script with a `Process` for each rank must
start them in the order of their ranks. Children of several ranks that join one group run only on real hardware, and
their steps are not recorded.
"""
# mypy: disable-error-code="attr-defined"

import os
import sys
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from multiprocessing.process import BaseProcess
from types import CellType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any

import torch.distributed as dist
import torch.multiprocessing

from harness.environment.patching import patch
from harness.libraries import LIBRARIES
from harness.state.lazy_names import read_globals, read_name
from twinclock_imports.users_modules import is_ours

RAN_IN_EVERY_RANK = (
    "the script ran in every rank until it started its own, and from there on once, since it had made a group, slept "
    "in a loop, or waited after reading RANK or WORLD_SIZE: if that matters, do so only after the first spawn"
)
PARENT_JOINS = (
    "init_process_group in a script that has started ranks itself: a parent cannot be a rank too, so let it start all "
    "ranks, or none, and start other work with multiprocessing.Process"
)
_MAKE_GROUPS = {"init_process_group", "init_device_mesh"}  # torch's functions that make the default process group
_PLACE = ("RANK", "LOCAL_RANK", "ROLE_RANK", "WORLD_SIZE", "LOCAL_WORLD_SIZE", "ROLE_WORLD_SIZE")


def is_a_rank(process: BaseProcess) -> bool:
    """Return whether a process is to run code of the user's that calls `init_process_group`, directly or not."""
    arguments = [*process._args, *process._kwargs.values()]
    reach = _find_reach([process._target, type(process).run], arguments, owner=type(process))
    return bool(reach.names & _MAKE_GROUPS)


def may_make_group(function: Callable[..., Any], arguments: Iterable[object]) -> bool:
    """Return whether the function of a spawn is a library's, or can call `init_process_group`."""
    reach = _find_reach([function], arguments)
    return not reach.has_code or bool(reach.names & _MAKE_GROUPS)


def may_read_node(function: Callable[..., Any], arguments: Iterable[object]) -> bool:
    """Return whether the function of a spawn can read the number of its node."""
    return bool(_find_reach([function], arguments).names & {"NODE_RANK", "GROUP_RANK"})


def _find_reach(functions: Iterable[object], arguments: Iterable[object], owner: type = object) -> _Reach:
    """Collect the names that the functions, and functions among their arguments, may use. `owner` is their class."""
    reach = _Reach(owner)
    reach.follow(functions)
    if reach.has_code:  # else it is a library's process, such as a DataLoader's worker
        reach.follow(arguments)
    return reach


class _Reach:
    """Collects the names that some functions of the user use, directly or through the functions that they may call.

    Only lazy imports are run. For `helpers.setup()`, a code object lists only the names `helpers` and `setup`, so each
    name is looked up in the function's globals and in all modules and classes seen so far. That may find too much.
    """

    def __init__(self, owner: type) -> None:
        self.names = set[str]()
        self.has_code = False  # whether a function of the user's, and not only of libraries, was found
        self._owners: list[Any] = list(owner.__mro__)  # the modules and classes in which attributes are looked up
        self._seen: dict[int, object] = {}  # by id, since not all objects can be hashed

    def follow(self, objects: Iterable[object]) -> None:
        """Add the names of the functions among these objects, then of all they refer to, until nothing new is found."""
        while unseen := {id(target): target for target in objects if id(target) not in self._seen}:
            self._seen |= unseen
            objects = [referent for target in unseen.values() for referent in self._list_referents(target)]
            objects += [read_name(vars(owner), name) for owner in self._owners for name in self.names]  # `owner.name`

    def _list_referents(self, target: Any) -> list[object]:
        """Return the objects that a call of `target` may lead to, and record the names that its code uses."""
        kind = type(target)
        if kind is partial:
            return [target.func, *target.args, *target.keywords.values()]
        if kind is MethodType:
            self._owners += type(target.__self__).__mro__
        if kind in (MethodType, staticmethod, classmethod):
            return [target.__func__]
        if kind is FunctionType:
            is_library = target.__code__.co_filename.startswith(LIBRARIES)
            if is_library or is_ours(str(target.__globals__.get("__name__"))):  # it may wrap the user's function
                return [getattr(target, "__wrapped__", None)]
            names = _collect_names(target.__code__)
            self.has_code = True
            self.names |= names
            return [*read_globals(target), *map(_read_cell, target.__closure__ or ())]
        if issubclass(kind, type):  # `target` is a class
            self._owners += target.__mro__
            return [vars(base).get("__init__") for base in target.__mro__]
        if issubclass(kind, ModuleType) and not (vars(target).get("__file__") or "<no file>").startswith(LIBRARIES):
            self._owners.append(target)  # a module of the user's; one without a file counts as a library's
        return []


def _read_cell(cell: CellType) -> object:
    with suppress(ValueError):  # the cell has no value yet
        return cell.cell_contents
    return None


def _collect_names(code: CodeType) -> set[str]:
    """Return the names that code and its inner functions use, and strings like "NODE_RANK" for `may_read_node`."""
    names = set(code.co_names)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            names |= _collect_names(constant)
        elif isinstance(constant, str) and constant.endswith("_RANK"):
            names.add(constant)
    return names


def take_over(
    start_processes: Callable[..., Any], start_rank: Callable[[BaseProcess, Callable[[BaseProcess], None]], None]
) -> None:
    """Replace the calls by which this process starts ranks, permanently.

    Args:
        start_processes: replaces torch's function of this name, which `spawn` calls. It is passed the original first.
        start_rank: starts a `Process` that is a rank. Its arguments are the process and the original `Process.start`.
    """
    module = sys.modules["torch.multiprocessing.spawn"]
    pid = os.getpid()
    torch_start = module.start_processes
    start = BaseProcess.start

    def start_all(*arguments: Any, **options: Any) -> Any:
        __tracebackhide__ = True  # from pytest
        if os.getpid() != pid:  # a forked child inherits the patch, but its processes are not taken over
            return torch_start(*arguments, **options)
        return start_processes(torch_start, *arguments, **options)

    def start_one(process: BaseProcess) -> None:
        is_new_child = os.getpid() == pid and process._popen is None  # `_popen` is set once a process was started
        if is_new_child and not dist.is_initialized() and is_a_rank(process):
            start_rank(process, start)
        else:
            start(process)

    patch(module, "start_processes", start_all)
    patch(torch.multiprocessing, "start_processes", start_all)
    patch(BaseProcess, "start", start_one)


def has_peers() -> bool:
    """Return whether this process is in a process group with others."""
    return dist.is_initialized() and dist.get_world_size() > 1


def changes_since(before: Mapping[str, str]) -> dict[str, str | None]:
    """Return the environment variables that have changed; those that were removed are None."""
    return {name: os.environ.get(name) for name in {*before, *os.environ} if os.environ.get(name) != before.get(name)}


def apply_changes(changes: Mapping[str, str | None]) -> None:
    """Set environment variables, and remove those that are None."""
    for name, value in changes.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value


def read_place() -> dict[str, str | None]:
    """Return the environment variables that have this process's rank and the number of ranks; None if unset."""
    return {name: os.environ.get(name) for name in _PLACE}


def borrow_variables(lent: Mapping[str, str | None]) -> Callable[[], None]:
    """Set the variables in `lent` to the parent's values, which a helper process would inherit under torchrun.

    Returns:
        a function that gives this process its own values back, except where the script has set others.
    """
    original = {name: os.environ.get(name) for name in lent}
    apply_changes(lent)

    def restore_variables() -> None:
        apply_changes({name: value for name, value in original.items() if os.environ.get(name) == lent[name]})
        original.clear()  # a second call does nothing

    return restore_variables


class OnArrival:
    """Runs Python code in the process that unpickles it, such as a spawned one before it imports the script."""

    def __init__(self, code: str) -> None:
        self._code = code

    def __reduce__(self) -> tuple:
        return exec, (self._code, {})
