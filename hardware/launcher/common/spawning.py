"""Tell a script that starts its own ranks, a parent, from one that torchrun starts in every rank.

Only running a script shows which it is. So if it may be a parent, rank 0 begins alone. When rank 0 makes a process
group or a store, sleeps in a loop, or ends, the other ranks begin. When it starts ranks first, it is the parent, and
they never begin.
"""
# mypy: disable-error-code="attr-defined"

import os
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from multiprocessing.process import BaseProcess
from pathlib import Path
from types import CellType, CodeType, FrameType, FunctionType, MethodType, ModuleType
from typing import Any

import torch.distributed as dist
import torch.multiprocessing

from hardware.launcher.common.options import Options
from harness.tracebacks import LIBRARIES

RAN_IN_EVERY_RANK = (
    "the script ran in every rank until it started its own, and from there on once: write the word spawn anywhere in "
    "the script, such as in a comment, so that all of it runs once"
)
SLEPT_FIRST = (
    "the script slept in a loop, as a rank does that waits for others, so it ran in every rank until it started its "
    "own, and from there on once: if that matters, move the loop behind the first spawn"
)
PARENT_JOINS = (
    "init_process_group in a script that has started ranks itself: a parent cannot be a rank too, so let it start all "
    "ranks, or none, and start other work with multiprocessing.Process"
)
_STARTS = re.compile(r"\b(ddp_)?spawn\b|\bstart_processes\b|(?<!psutil\.)\bProcess[()]")
_IMPORTS = re.compile(r"^\s*(?:from\s+(\.*)([\w.]*)\s+import\s+\(?\s*(\w+)|import\s+([\w.]+))", re.M)
_TEST_RUNNERS = ("pytest", "py.test", "unittest")
_MAKE_GROUPS = {"init_process_group", "init_device_mesh"}
_OURS = os.path.join(Path(__file__).parents[2], "")


def may_spawn(options: Options) -> bool:
    """Return whether the script runs tests, or it or a module of its folder names a way to start processes."""
    source = options.source()
    if source is None or options.script.name in _TEST_RUNNERS:
        return True
    folder, files = Path.cwd() if options.is_module else source.parent, [source.resolve()]
    for file in files:
        text = file.read_text("utf-8", "replace")
        if _STARTS.search(text):
            return True
        files += [each for each in dict.fromkeys(_imported(text, file, folder)) if each not in files]
    return False


def _imported(text: str, file: Path, folder: Path) -> Iterator[Path]:
    """Yield the files in a folder that the text of a file imports."""
    for dots, package, name, module in _IMPORTS.findall(text):
        base = file.parent.joinpath(*[".."] * (len(dots) - 1)) if dots else folder
        path = base.joinpath(*(module or package).split("."))
        for each in (f"{path}.py", path / "__init__.py", path / f"{name}.py"):
            if os.path.isfile(each) and os.access(each, os.R_OK):
                yield Path(each).resolve()


class Sleeps:
    """Notices a loop in which the script sleeps, since it may be waiting there for a file of another rank.

    Attributes:
        has_looped: whether a line of the user's has slept twice, outside a process group and a test runner.
    """

    def __init__(self) -> None:
        self.has_looped, self._lines = False, set[tuple[str, int]]()

    def add(self) -> None:
        """Add the sleep that the calling code has asked for."""
        frame: FrameType = sys._getframe()
        while frame.f_code.co_filename.startswith(_OURS) and frame.f_back is not None:
            frame = frame.f_back
        line = frame.f_code.co_filename, frame.f_lineno
        runs_tests = any(part in _TEST_RUNNERS for part in Path(sys.argv[0]).parts[-2:])
        if not (line[0].startswith(LIBRARIES) or dist.is_initialized() or runs_tests):
            self.has_looped |= line in self._lines
            self._lines.add(line)

    def note(self) -> str:
        """Return the note for a script that has run in every rank, and then started its own."""
        return SLEPT_FIRST if self.has_looped else RAN_IN_EVERY_RANK


def is_a_rank(process: BaseProcess) -> bool:
    """Return whether a process is to run code of the user's that calls `init_process_group`, directly or not."""
    reach = _Reach(type(process))
    reach.follow([process._target, type(process).run])
    if reach.has_code:  # else it is a library's process, such as a DataLoader's worker
        reach.follow([*process._args, *process._kwargs.values()])
    return bool(reach.names & _MAKE_GROUPS)


class _Reach:
    """Collects the names that some functions of the user's use, and those of all that they may call."""

    def __init__(self, owner: type) -> None:
        self.names, self.has_code = set[str](), False
        self._owners: list[Any] = [*owner.__mro__]  # the modules and classes in which attributes are looked up
        self._seen: dict[int, object] = {}

    def follow(self, things: Iterable[object]) -> None:
        """Add the functions among these objects, and what they refer to."""
        while new := {id(each): each for each in things if id(each) not in self._seen}:
            self._seen |= new
            things = [found for each in new.values() for found in self._behind(each)]
            things += [vars(owner).get(name) for owner in self._owners for name in self.names]

    def _behind(self, thing: Any) -> list[object]:
        kind = type(thing)
        if kind is partial:
            return [thing.func, *thing.args, *thing.keywords.values()]
        if kind is MethodType:
            self._owners += type(thing.__self__).__mro__
        if kind in (MethodType, staticmethod, classmethod):
            return [thing.__func__]
        if kind is FunctionType:
            if thing.__code__.co_filename.startswith(LIBRARIES):
                return [getattr(thing, "__wrapped__", None)]
            names, self.has_code = _names(thing.__code__), True
            self.names |= names
            return [*map(thing.__globals__.get, names), *map(_content, thing.__closure__ or ())]
        if issubclass(kind, type):
            self._owners += thing.__mro__
            return [vars(each).get("__init__") for each in thing.__mro__]
        if issubclass(kind, ModuleType) and not (vars(thing).get("__file__") or "<").startswith(LIBRARIES):
            self._owners.append(thing)
        return []


def _content(cell: CellType) -> object:
    with suppress(ValueError):  # it has none yet
        return cell.cell_contents
    return None


def _names(code: CodeType) -> set[str]:
    return set(code.co_names).union(*(_names(each) for each in code.co_consts if isinstance(each, CodeType)))


def take_over(
    start_processes: Callable[..., Any], start_rank: Callable[[BaseProcess, Callable[[BaseProcess], None]], None]
) -> None:
    """Replace the calls by which this process starts ranks, permanently.

    Args:
        start_processes: replaces torch's function of this name, which `spawn` calls. It gets that function first.
        start_rank: starts a `Process` that is a rank. It gets the process and Python's own method.
    """
    module, pid = sys.modules["torch.multiprocessing.spawn"], os.getpid()
    of_torch, start = module.start_processes, BaseProcess.start

    def start_all(*arguments: Any, **options: Any) -> Any:
        __tracebackhide__ = True  # from pytest
        return (partial(start_processes, of_torch) if os.getpid() == pid else of_torch)(*arguments, **options)

    def start_one(process: BaseProcess) -> None:
        if os.getpid() == pid and process._popen is None and not dist.is_initialized() and is_a_rank(process):
            start_rank(process, start)
        else:
            start(process)

    module.start_processes = torch.multiprocessing.start_processes = start_all
    BaseProcess.start = start_one  # type: ignore[method-assign, assignment]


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


class OnArrival:
    """Runs Python code in the process that unpickles it, such as a spawned one before it imports the script."""

    def __init__(self, code: str) -> None:
        self._code = code

    def __reduce__(self) -> tuple:
        return exec, (self._code, {})
