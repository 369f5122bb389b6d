"""Reads the state of processes, and lets a process end with its parent, on Linux and on macOS."""

import ctypes
import os
import resource
import signal
import sys
import threading
import time
from collections.abc import Callable
from functools import partial

import psutil

from harness.environment.system import is_linux

PR_SET_PDEATHSIG = 1  # prctl(2)
LOOK_S = 0.2  # seconds between two checks of the parent, where the kernel does not signal its end


def is_stopped(pid: int) -> bool:
    """Return whether a signal has stopped a process."""
    return _read_status(pid) == psutil.STATUS_STOPPED


def has_ended(pid: int) -> bool:
    """Return whether a process has ended, even if its parent has not collected its exit status yet."""
    return _read_status(pid) in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD)


def read_peak_bytes() -> int:
    """Return the most resident memory that this process has had. macOS counts it in bytes, and Linux in KiB."""
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def find_open_files() -> dict[int, str]:
    """Return a path for each descriptor of this process. Only Linux has paths for pipes and for deleted files."""
    if is_linux():
        return {int(name): f"/proc/self/fd/{name}" for name in os.listdir("/proc/self/fd")}
    return {file.fd: file.path for file in psutil.Process().open_files()}


def die_with(parent: int) -> None:
    """Let this process be killed when its parent, which has this pid, ends in any way.

    On Linux that happens as soon as the thread ends that started this process.
    """
    if is_linux():
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    else:
        die_after(partial(_wait_until_orphaned, parent))
    if os.getppid() != parent:
        os.kill(os.getpid(), signal.SIGKILL)


def die_after(wait: Callable[[], object]) -> None:
    """Start a thread that kills this process once `wait` has returned."""

    def watch() -> None:
        wait()
        os.kill(os.getpid(), signal.SIGKILL)

    threading.Thread(target=watch, name="watch over the parent", daemon=True).start()


def _wait_until_orphaned(parent: int) -> None:
    while os.getppid() == parent:
        time.sleep(LOOK_S)


def _read_status(pid: int) -> str:
    try:
        return psutil.Process(pid).status()
    except psutil.NoSuchProcess:
        return psutil.STATUS_DEAD
