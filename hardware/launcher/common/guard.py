"""End the ranks and all that they have started, however the launcher ends.

A rank adopts the orphans among its descendants, and so does the launcher. Thus every process stays below the launcher,
which ends them all when it leaves. If the launcher is killed, a separate guard process ends them.
"""

import ctypes
import os
import signal
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

_PR_SET_CHILD_SUBREAPER = 36  # prctl(2)


@contextmanager
def guarded() -> Iterator[int]:
    """Let no process that is started in this block outlive it, or the calling process.

    Yields:
        a pipe to the guard. Write each child's process id to it, followed by a space. Children must close their copy.
    """
    before = children(os.getpid())
    read_end, write_end = os.pipe()
    adopt()
    if not fork():  # the child is the guard, and never returns
        _wait_and_kill_ranks(read_end, write_end)
    os.close(read_end)
    try:
        yield write_end
    finally:
        while remaining := children(os.getpid()) - before:
            for pid in remaining:
                kill(pid)
                os.waitpid(pid, 0)
        os.close(write_end)
        adopt(False)


def fork() -> int:
    """Fork this process, also if it has threads: the only ones are idle threads of libraries."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        return os.fork()


def adopt(adopts: bool = True) -> None:
    """Let this process adopt its descendants when their parents end."""
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, int(adopts))


def children(pid: int) -> set[int]:
    """Return the process ids of the children of a process."""
    pids = set[int]()
    with suppress(OSError):  # it has ended
        for task in Path(f"/proc/{pid}/task").iterdir():
            pids.update(map(int, (task / "children").read_text().split()))
    return pids


def descendants(pid: int) -> list[int]:
    """Return all processes below one. Since Python 3.14, a DataLoader's workers are children of a fork server."""
    below: list[int] = []
    for child in children(pid):
        below += [child, *descendants(child)]
    return below


def kill(pid: int) -> None:
    """Kill a process and all its descendants."""
    below = children(pid)
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)
    for child in below:
        kill(child)


def _wait_and_kill_ranks(read_end: int, write_end: int) -> None:
    """Wait in the guard's process until the launcher has ended, and then kill the ranks.

    The id of a rank that ended long ago may belong to another program by now, so ids of other sessions are skipped.
    """
    session = os.getsid(0)
    try:
        os.setsid()  # Ctrl-C is not for this process
        os.close(write_end)
        with os.fdopen(read_end) as pids:
            for pid in pids.read().split():  # the read returns when the launcher's end of the pipe is closed
                with suppress(ProcessLookupError):
                    if os.getsid(int(pid)) == session:
                        kill(int(pid))
    finally:
        os._exit(0)
