"""Reads the state of processes, on Linux and on macOS."""

import os
import re
import resource
import signal
import sys
from pathlib import Path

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


def read_allocated_bytes(pid: int) -> int:
    """Return the resident memory of a process; 0 if it has ended. On Linux, mapped files do not count."""
    try:
        status = Path(f"/proc/{pid}/status").read_bytes() if is_linux() else b""
        sizes_kib = re.findall(rb"Rss(?:Anon|Shmem):\s*(\d+)", status)
        return 1024 * sum(map(int, sizes_kib)) or psutil.Process(pid).memory_info().rss
    except OSError, psutil.Error:
        return 0


def describe_exit(code: int) -> str:
    """Return how a process has ended, given its exit status or minus the signal that killed it.

    >>> describe_exit(-9), describe_exit(3)
    ('was killed by signal 9 (SIGKILL)', 'exited with code 3')
    """
    if code >= 0:
        return f"exited with code {code}"
    name = f" ({signal.Signals(-code).name})" if -code in list(signal.Signals) else ""
    return f"was killed by signal {-code}{name}"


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
