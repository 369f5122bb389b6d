"""Show virtual time to the script, to installed packages, and to the modules of Python and torch that read it for them.

The rest of Python's standard library (`subprocess`, `threading`) and of torch (`torch.compile`) keeps the host's clock:
it works on the host while virtual time stands still, and measures and waits for what the host does.

`datetime.now`, W&B and the processes that a rank starts keep the host's clock too. Other threads of a rank read the
rank's time, sleep on the host's clock, and compute at no cost.
"""

import logging
import os
import sys
import sysconfig
import time
import timeit
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Any, Protocol

import torch

from hardware.launcher.simulated.ranks.engine import RankEngine, in_main_thread
from hardware.simulated.torch_tools.replaced import replaced
from harness.environment.patching import patch
from harness.libraries import INSTALLED, find_package

_TORCH = os.path.dirname(torch.__file__)
_ROOT = Path(__file__).parents[3]
_CLOCKS = (  # prefixes of paths, and whether their code reads virtual time; the longest matching prefix decides
    *[(os.path.join(sysconfig.get_path(name), ""), False) for name in ("stdlib", "platstdlib")],
    *[(beginning, True) for beginning in INSTALLED],
    *[(os.path.join(_ROOT, part, ""), False) for part in ("hardware", "harness")],
    (os.path.join(_TORCH, ""), False),
    (os.path.join(_TORCH, "distributed", ""), True),
    (os.path.join(_TORCH, "utils", ""), True),
    (logging.__file__, True),
    *[(folder, False) for folder in find_package("wandb")],  # sleeps while it waits for its own process
    *[(folder, False) for folder in find_package("multiprocess")],  # the copy of `multiprocessing` that `datasets` uses
)


@cache
def has_virtual_time(path: str) -> bool:
    """Return whether the code of a file reads virtual time.

    >>> has_virtual_time("/home/me/train.py"), has_virtual_time(os.__file__), has_virtual_time(logging.__file__)
    (True, False, True)
    """
    matches = [prefix for prefix, _ in _CLOCKS if path.startswith(prefix)]
    longest = max(matches, key=len, default=None)
    # A path without a match is the user's, and has virtual time. A prefix listed with both clocks keeps the host's.
    return all(is_virtual for prefix, is_virtual in _CLOCKS if prefix == longest)


def _caller_has_virtual_time(depth: int) -> bool:
    """Return whether the code `depth` frames up reads virtual time. For code without a file, its caller decides."""
    frame = sys._getframe(depth)
    while frame.f_code.co_filename.startswith("<") and frame.f_back is not None:
        frame = frame.f_back
    return has_virtual_time(frame.f_code.co_filename)


class TimeSource(Protocol):
    """The clock behind the functions of `time`; `RankClock` documents the methods."""

    def now_s(self) -> float: ...  # noqa: D102

    def time_s(self) -> float: ...  # noqa: D102

    def sleep(self, seconds: float) -> None: ...  # noqa: D102


@dataclass(frozen=True)
class RankClock:
    """The clock of a rank.

    Args:
        began_s: what `time.time` says at virtual time 0.
        before_sleep: is called with the seconds when the main thread is about to sleep.
    """

    engine: RankEngine
    began_s: float
    before_sleep: Callable[[float], None] = lambda seconds: None

    def now_s(self) -> float:
        """Return the virtual time of the rank."""
        return self.engine.now_s()

    def time_s(self) -> float:
        """Return the virtual time in seconds since 1970."""
        return self.began_s + self.now_s()

    def sleep(self, seconds: float) -> None:
        """Let virtual time pass; a thread that the script has started sleeps on the host, or it would set the pace."""
        if seconds < 0:
            raise ValueError("sleep length must be non-negative")
        if in_main_thread():
            self.before_sleep(seconds)
            self.engine.sleep(seconds)
        else:
            time.sleep(seconds)


@contextmanager
def virtual_time(clock_of_process: Callable[[], TimeSource | None]) -> Iterator[None]:
    """Replace the functions that read time in this block, for the ranks that are forked in it.

    Args:
        clock_of_process: returns the clock of the calling process, or None if it keeps this machine's.
    """

    def clock() -> TimeSource:
        process_clock = clock_of_process()
        assert process_clock is not None
        return process_clock

    def now_s() -> float:
        return clock().now_s()

    replacements: dict[str, Callable] = {
        "time": lambda: clock().time_s(),
        "time_ns": lambda: int(clock().time_s() * 1e9),
        "perf_counter": now_s,
        "perf_counter_ns": lambda: int(now_s() * 1e9),
        "monotonic": now_s,
        "monotonic_ns": lambda: int(now_s() * 1e9),
        "sleep": lambda seconds: clock().sleep(seconds),
    }
    host_timer = time.perf_counter
    make_timer = timeit.Timer.__init__

    def init(  # replaces `Timer.__init__`, whose default timer is the host's
        self: timeit.Timer, stmt: Any = "pass", setup: Any = "pass", timer: Any = now_s, globals: Any = None
    ) -> None:
        make_timer(self, stmt, setup, now_s if timer is host_timer else timer, globals)

    def has_clock() -> bool:
        return clock_of_process() is not None

    imported = _find_imported({name: getattr(time, name) for name in replacements})
    with (
        # Depth 3 is the code that called `time`: 1 is this lambda, and 2 is the wrapper that `replaced` installs.
        replaced(time, replacements, lambda: has_clock() and _caller_has_virtual_time(depth=3)),
        replaced(timeit, {"default_timer": now_s}, has_clock),
        replaced(timeit.Timer, {"__init__": init}, has_clock),
        ExitStack() as patches,
    ):
        for module, local_name, name in imported:
            patches.enter_context(patch(module, local_name, getattr(time, name)))
        yield


def _find_imported(functions: Mapping[str, Callable]) -> list[tuple[ModuleType, str, str]]:
    """Find modules that have imported functions by `from time import`, as tqdm does, which torch imports.

    Returns:
        For each function: the module, the name there, and the name in `time`.
    """
    names_by_id = {id(function): name for name, function in functions.items()}
    loaded = [module for module in list(sys.modules.values()) if hasattr(module, "__dict__")]  # None blocks an import
    modules = [module for module in loaded if has_virtual_time(getattr(module, "__file__", None) or "<no file>")]
    kinds = set(map(type, functions.values()))  # types are compared first, since `id` calls audit hooks and is slow
    imported = []
    for module in modules:
        if module is time or kinds.isdisjoint(map(type, vars(module).values())):
            continue
        for local_name, value in list(vars(module).items()):
            if type(value) in kinds and id(value) in names_by_id:
                imported.append((module, local_name, names_by_id[id(value)]))
    return imported
