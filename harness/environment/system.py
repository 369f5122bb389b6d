"""Wraps calls that only Linux has, or that a sandbox may deny, with fallbacks."""

import ctypes
import os
import platform
import signal
import subprocess
import sys
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path

from harness.errors import UserError

CPUINFO = Path("/proc/cpuinfo")
SIGRTMAX = signal.NSIG - 1  # macOS lacks the name, and must be able to import the modules that use it on Linux
UNPINNED = "hardware.pinning=true has no effect: this system denies sched_setaffinity, so workers run on any core"
OFF_LINUX = "workers run unpinned and on one node, since only Linux can bind them to cores and NUMA nodes"

_assigned_core: int | None = None


def is_linux() -> bool:
    """Return whether this is Linux, with its calls for CPU affinity."""
    return sys.platform == "linux" and hasattr(os, "sched_getaffinity")


def require_linux(what: str, instead: str = "use simulated hardware, such as hardware=sim_numa2") -> None:
    """Refuse a feature on other systems than Linux."""
    if not is_linux():
        raise UserError(f"{what} needs Linux: {instead}")


def return_freed_memory() -> None:
    """Give the pages of freed tensors back to the system. glibc keeps them for later tensors of less than 32 MiB."""
    if trim := getattr(ctypes.CDLL(None), "malloc_trim", None):
        trim(0)


def allowed_cpus(pid: int = 0) -> set[int]:
    """Return the hardware threads on which a process may run; with 0, those of the calling thread."""
    return os.sched_getaffinity(pid) if is_linux() else set(range(os.cpu_count() or 1))


def parse_cpu_list(text: str) -> list[int]:
    """Return the numbers of a list in the kernel's format.

    >>> parse_cpu_list("0-2,5\\n")
    [0, 1, 2, 5]
    """
    cpus: list[int] = []
    for part in filter(None, text.strip().split(",")):
        first, _, last = part.partition("-")
        cpus.extend(range(int(first), int(last or first) + 1))
    return cpus


def pin(cpus: Iterable[int]) -> bool:
    """Bind the calling thread to hardware threads if the system allows it, and return whether it did."""
    try:
        os.sched_setaffinity(0, cpus)
    except AttributeError, OSError:
        return False
    return True


def assign_core(core: int) -> None:
    """Choose the core on which this process simulates.

    The process itself is not pinned, since `allowed_cpus` decides which calibration a run uses.
    """
    global _assigned_core
    _assigned_core = core


def get_assigned_core() -> int | None:
    """Return the core of `assign_core`; None if this process has none."""
    return _assigned_core


def may_pin() -> bool:
    """Return whether threads can be bound to hardware threads."""
    return pin(allowed_cpus())


def processor() -> str:
    """Return the name of the processor. On Arm, Linux gives only numeric implementer and part ids."""
    fields: dict[str, str] = {}
    with suppress(OSError):
        for line in CPUINFO.read_text().splitlines():
            key, _, value = line.partition(":")
            fields.setdefault(key.strip(), value.strip())
    numbers = [fields[key] for key in ("CPU implementer", "CPU part") if key in fields]
    name = fields.get("model name") or read_sysctl("machdep.cpu.brand_string")
    return name or " ".join([platform.machine(), *numbers])


@cache
def read_sysctl(name: str) -> str:
    """Return what macOS reports about its hardware under a name; "" if it reports nothing, and on Linux."""
    if is_linux():
        return ""
    try:
        return subprocess.run(["sysctl", "-n", name], capture_output=True, text=True, check=True).stdout.strip()
    except OSError, subprocess.CalledProcessError:
        return ""


def leave_real_time_policy() -> None:
    """Give this thread the usual scheduling policy, if it was started under `chrt`."""
    if is_linux() and os.sched_getscheduler(0) in (os.SCHED_FIFO, os.SCHED_RR):
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
