"""Lets a process end with its parent, however the parent ends, on Linux and on macOS."""

import ctypes
import fcntl
import multiprocessing
import os
import signal
import threading
import time
from collections.abc import Callable
from functools import partial

from harness.environment.system import is_linux

PR_SET_PDEATHSIG = 1  # prctl(2)
F_SETSIG = 10  # fcntl(2)
LOOK_S = 0.2  # seconds between two checks of the parent, where the kernel does not signal its end


def die_with_parent(pid: int | None = None) -> None:
    """Let this process be killed when its parent ends, or now if it has ended.

    On Linux that happens as soon as the thread ends that started this process.

    Args:
        pid: the parent's process id; None if `multiprocessing` has started this process.
    """
    if is_linux():
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    is_alive = _watch_start_pipe() if pid is None else _watch_pid(pid)
    if not is_alive:
        os.kill(os.getpid(), signal.SIGKILL)


def terminate_with_caller() -> None:
    """Send SIGTERM to this process when standard input closes, which it does when the caller that holds it ends.

    Unlike `die_with_parent`, this lets a run save its checkpoint first.
    """
    _signal_after(_wait_until_input_ends, signal.SIGTERM)


def _watch_start_pipe() -> bool:
    """Let the closing of multiprocessing's pipe to the parent kill this process, and return whether it is open.

    PR_SET_PDEATHSIG does not suffice: to the kernel, the parent may be a fork server, which outlives the real parent.
    On Linux, a process that leads a process group is killed with its group.
    """
    parent = multiprocessing.parent_process()
    assert parent is not None
    if is_linux():  # ask for signal-driven I/O on the pipe, with SIGKILL in place of SIGIO
        leads_group = os.getpgrp() == os.getpid()
        fcntl.fcntl(parent.sentinel, fcntl.F_SETOWN, -os.getpid() if leads_group else os.getpid())
        fcntl.fcntl(parent.sentinel, F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(parent.sentinel, fcntl.F_SETFL, fcntl.fcntl(parent.sentinel, fcntl.F_GETFL) | fcntl.FASYNC)
    else:
        _signal_after(parent.join, signal.SIGKILL)
    return parent.is_alive()


def _watch_pid(pid: int) -> bool:
    """Poll for the parent's end where the kernel does not signal it, and return whether the parent is alive."""
    if not is_linux():
        _signal_after(partial(_wait_until_orphaned, pid), signal.SIGKILL)
    return os.getppid() == pid


def _signal_after(wait: Callable[[], object], number: int) -> None:
    """Start a thread that sends a signal to this process once `wait` has returned."""

    def watch() -> None:
        wait()
        os.kill(os.getpid(), number)

    threading.Thread(target=watch, name="watch over the parent", daemon=True).start()


def _wait_until_orphaned(pid: int) -> None:
    while os.getppid() == pid:
        time.sleep(LOOK_S)


def _wait_until_input_ends() -> None:
    while os.read(0, 1):
        pass
