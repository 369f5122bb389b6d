"""Tells from the Python stack of a waiting thread what kind of wait it is in, and where."""

import dis
import linecache
import sys
import threading
from collections.abc import Mapping
from traceback import walk_stack
from types import FrameType

from hardware.simulated.engine.activity import Activity
from hardware.simulated.engine.code_place import code_place, is_the_users
from harness.tracebacks import CodePlace

# The packages and modules whose threads wake now and then to show progress, send logs or serve a notebook.
_HOUSEKEEPERS = ["rich", "tqdm", "wandb", "sentry_sdk", "ipykernel", "IPython", "zmq", "debugpy", "execnet"]
_HOUSEKEEPERS += ["pytest_timeout", "harness.api", "harness.commands", "harness.records", "harness.runner.resume.lock"]


def read_stacks() -> dict[int, FrameType]:
    """Return the innermost frame of each of Python's other threads, by the system's id of the thread."""
    frames = sys._current_frames()
    del frames[threading.get_ident()]  # this frame refers to the mapping, and the cycle would keep all frames alive
    return {thread.native_id or 0: frames[thread.ident] for thread in threading.enumerate() if thread.ident in frames}


def is_taking_lock(frame: FrameType | None) -> bool:
    """Return whether a thread is acquiring a lock of Python, as opposed to waiting for a result or in native code."""
    if frame is None:
        return False
    code = frame.f_code
    if code.co_filename == threading.__file__:
        is_of_semaphore = frame.f_back is not None and frame.f_back.f_code is threading.Semaphore.acquire.__code__
        return is_of_semaphore or code.co_name == "__enter__"  # `Condition.__enter__`; other waits here are for events
    if code.co_name == "acquire" or _is_entering_block(frame):
        return True
    line = linecache.getline(code.co_filename, frame.f_lineno or 0)
    return ".acquire(" in line or "lock.__enter__(" in line


def _is_entering_block(frame: FrameType) -> bool:
    """Return whether a frame is calling `__enter__` for a `with` statement, as in `with lock:`."""
    earlier = [step for step in dis.get_instructions(frame.f_code) if step.offset < frame.f_lasti]
    return bool(earlier) and (earlier[-1].opname, earlier[-1].argrepr) == ("LOAD_SPECIAL", "__enter__")


def is_held_by_this_process(frame: FrameType | None) -> bool:
    """Return whether a thread enters a lock of `multiprocessing` that another thread of this process holds."""
    if frame is None or frame.f_globals.get("__name__") != "multiprocessing.synchronize":
        return False
    lock = getattr(frame.f_locals.get("self"), "_semlock", None)
    return lock is not None and lock.maxvalue == 1 and lock._count() > 0


def is_housekeeper(frame: FrameType, waiting: FrameType | None) -> bool:
    """Return whether the thread at `frame` runs one of `_HOUSEKEEPERS`, and the stack `waiting` does not use it."""
    outermost = next((name for name in reversed(_list_modules(frame)) if name != "threading."), "")
    library = next((f"{name}." for name in _HOUSEKEEPERS if outermost.startswith(f"{name}.")), None)
    return library is not None and not any(name.startswith(library) for name in _list_modules(waiting))


def describe_place(frame: FrameType | None) -> str:
    """Return ", at <file>:<line>" for the user's code of a stack, and the library's line if it waits in a library."""
    if frame is None or frame.f_code.co_filename == threading.__file__ or is_the_users(frame.f_code.co_filename):
        return str(code_place(frame))
    inner = f"{frame.f_globals.get('__name__')}, line {frame.f_lineno}"
    return f"{code_place(frame)} (in {inner})"


def find_suspect(waiting: FrameType | None, suspended: Mapping[Activity, FrameType]) -> tuple[str, CodePlace] | None:
    """Guess which suspended activity holds the lock: one at a later line of the function that `waiting` is stuck in."""
    while waiting is not None and waiting.f_code.co_name == "__enter__":
        waiting = waiting.f_back
    if waiting is None:
        return None
    for activity, innermost in suspended.items():
        for frame, line in walk_stack(innermost):
            if frame.f_code is waiting.f_code and line > (waiting.f_lineno or 0):
                return activity.name, code_place(frame)
    return None


def _list_modules(frame: FrameType | None) -> list[str]:
    """Return the modules of a stack from the innermost frame on, each with a final dot."""
    return [] if frame is None else [f"{outer.f_globals.get('__name__')}." for outer, _ in walk_stack(frame)]
