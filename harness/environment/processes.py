"""Reads the state of processes, on Linux and on macOS."""

import os
import resource
import sys

import psutil

from harness.environment.system import is_linux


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


def _read_status(pid: int) -> str:
    try:
        return psutil.Process(pid).status()
    except psutil.NoSuchProcess:
        return psutil.STATUS_DEAD
