"""Notice that a script, which runs alone in rank 0, may be waiting for other ranks outside `torch.distributed`.

A script can wait in any way: for a file, a lock or a socket, asleep or in a busy loop. All of these have in common that
its processes stand still: they take no new memory, or no processor time. But a script that computes may take no new
memory either. So that sign counts only if the script has read its rank, and thus expects to run in several processes.
"""

import _thread
import os
import signal
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from itertools import pairwise
from pathlib import Path
from types import FrameType
from typing import Any

import torch

from hardware.launcher.common.guard import descendants
from harness.environment.patching import patch
from harness.libraries import INSTALLED, STANDARD, find_package

STILL_S = 2.0  # host seconds without new memory, after which a script that has read its rank is taken to wait
IDLE_S = 5.0  # host seconds without processor time, after which any script is taken to wait
_LOOK_S = 0.25  # the time between two measurements of memory and processor time
_IDLE_SHARE = 0.01  # less than this share of a core is idle; a loop that looks for a file ten times a second takes less
_GROWTH_PAGES = 64  # growth up to this many pages is no progress, since a waiting loop may keep a few objects
_RANK_VARIABLES = frozenset({"RANK", "LOCAL_RANK", "WORLD_SIZE", "LOCAL_WORLD_SIZE"})
_NODE_VARIABLES = frozenset({"NODE_RANK", "GROUP_RANK"})
_TEST_RUNNERS = ("pytest", "py.test", "unittest")
_OUR_FOLDERS = tuple(os.path.join(Path(__file__).parents[3], name, "") for name in ("hardware", "harness"))
_TOOL_FOLDERS = (*_OUR_FOLDERS, os.path.join(os.path.dirname(torch.__file__), ""), *find_package("wandb"))
# The files whose frames lie between a call of `os.getenv` or `os.environ.get` and `os.environ.__getitem__`.
_ENVIRON_FILES = ("<frozen", os.__file__, os.path.join(STANDARD, "_collections_abc.py"))


class Waiting:
    """Watches the script of this process.

    Args:
        waits: is called, in any thread, whenever the script may be waiting.
        is_needed: returns whether the script still runs alone.

    Attributes:
        knows_rank: whether the script has read its rank or the number of ranks.
        knows_node: whether the user's own code has read the number of its node.
    """

    def __init__(self, waits: Callable[[], None], is_needed: Callable[[], bool], knows_rank: bool) -> None:
        self._waits = waits
        self._is_needed = is_needed
        self.knows_rank = knows_rank
        self.knows_node = False
        self._slept_at = set[tuple[str, int]]()  # the file and line of each sleep so far; a repeat suggests a loop
        self._get_variable = type(os.environ).__getitem__
        self._patches = ExitStack()
        self._last_name = ""  # the environment variable that was read last

    def watch_variables(self) -> None:
        """Note from now on which of torchrun's variables the script reads."""

        def get_variable(environment: Any, name: Any) -> Any:
            if name in _RANK_VARIABLES or name in _NODE_VARIABLES:
                self._note_read(name, path=_find_caller(sys._getframe(1), _ENVIRON_FILES).f_code.co_filename)
            self._last_name = name
            return self._get_variable(environment, name)

        self._patches.enter_context(patch(type(os.environ), "__getitem__", get_variable))

    def ignore_variables(self) -> None:
        """Give `os.environ` its own method back."""
        self._patches.close()

    def watch_progress(self) -> None:
        """Watch the script's memory and processor time from now on, in a thread that is hidden from it."""
        _thread.start_new_thread(self._poll_usage, ())

    def note_sleep(self) -> None:
        """Report a wait if the script is about to sleep, and either has read its rank or sleeps in a loop."""
        frame = _find_caller(sys._getframe(), _OUR_FOLDERS)
        path = frame.f_code.co_filename
        is_loop = (path, frame.f_lineno) in self._slept_at and not path.startswith(INSTALLED) and not runs_tests()
        self._slept_at.add((path, frame.f_lineno))
        if _is_of_script(path) and (self.knows_rank or is_loop):
            self._waits()

    def _note_read(self, name: str, path: str) -> None:
        """Note that code in the file `path` has read a variable, unless it is only copying the whole environment."""
        is_copy = (self._last_name, name) in pairwise(os.environ)  # a copy reads each variable right after the previous
        if _is_of_script(path) and not is_copy:
            self.knows_rank |= name in _RANK_VARIABLES
            self.knows_node |= name in _NODE_VARIABLES and not path.startswith(INSTALLED)

    def _poll_usage(self) -> None:
        """Report a wait whenever the script's memory has stopped growing, or it has used no processor, for long."""
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # leave all signals to the other threads
        pages_at_progress, cpu_at_progress_s = _measure_usage()
        still_s = idle_s = 0.0  # the time since the memory last grew, and since the processor was last used
        while self._is_needed():
            poll_began_s = time.thread_time()
            time.sleep(_LOOK_S)
            pages, cpu_s = _measure_usage()
            cpu_at_progress_s += time.thread_time() - poll_began_s  # so that this thread's work is not seen as progress
            still_s += _LOOK_S
            idle_s += _LOOK_S
            if pages > pages_at_progress + _GROWTH_PAGES:
                pages_at_progress = pages
                still_s = 0.0
            if abs(cpu_s - cpu_at_progress_s) > _IDLE_SHARE * IDLE_S:
                cpu_at_progress_s = cpu_s
                idle_s = 0.0
            is_still = still_s >= STILL_S and self.knows_rank
            if is_still or (idle_s >= IDLE_S and not runs_tests()):
                self._waits()
                still_s = idle_s = 0.0


def runs_tests() -> bool:
    """Return whether the command of this process is a test runner, whose tests may wait and train between spawns."""
    command = Path(sys.argv[0] if sys.argv else "")
    return any(part in _TEST_RUNNERS for part in command.parts[-2:])


def _find_caller(frame: FrameType, skipped: tuple[str, ...]) -> FrameType:
    """Return the first frame from this one outwards whose file does not begin with one of the skipped paths."""
    while frame.f_code.co_filename.startswith(skipped) and frame.f_back is not None:
        frame = frame.f_back
    return frame


def _is_of_script(path: str) -> bool:
    """Return whether a file is the user's or a package's, other than Python's own, torch, W&B and Twinclock."""
    return not path.startswith(_TOOL_FOLDERS) and (path.startswith(INSTALLED) or not path.startswith(STANDARD))


def _measure_usage() -> tuple[int, float]:
    """Return the resident pages and the processor seconds of this process and of all below it."""
    pages = ticks = 0
    for pid in (os.getpid(), *descendants(os.getpid())):
        with suppress(OSError):  # it has ended
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()  # after the name; see proc(5)
            ticks += sum(map(int, fields[11:15]))  # utime, stime, cutime and cstime
            pages += int(fields[21])  # rss
    return pages, ticks / os.sysconf("SC_CLK_TCK")
