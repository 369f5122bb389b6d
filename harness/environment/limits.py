"""The limits on CPU time, memory and open files that a container, a batch job or a shell sets for this process.

Linux keeps limits of containers and jobs in control groups. A container with `--cpus 2` on a host with 64 cores may run
on each of them, but has to wait once it has used two seconds of processor time in a second.
"""

import math
import resource
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import psutil

from harness.environment.system import allowed_cpus

GROUPS = Path("/sys/fs/cgroup")
PROC = Path("/proc")
MEMORY = (("memory.max", "memory.current"), ("memory.limit_in_bytes", "memory.usage_in_bytes"))  # files of v2 and v1
# The entries of memory.stat that the kernel can free. "file" and "cache" would include shared memory, which it cannot.
CACHES = ("inactive_file", "active_file", "slab_reclaimable")
UNLIMITED = 1 << 62  # cgroup v1 writes a larger number than this for no limit

_reclaimable: list[Callable[[], int]] = []  # see `count_as_free`


def cpu_quota() -> float | None:
    """Return the CPU quota of this process's control group, in cores; None for no limit."""
    quotas = []
    for folder in _list_group_folders("cpu"):
        v2 = _read_numbers(folder / "cpu.max")  # a quota and its period: "200000 100000", or "max 100000"
        v1 = _read_numbers(folder / "cpu.cfs_quota_us") + _read_numbers(folder / "cpu.cfs_period_us")  # "-1": no limit
        quotas += [numbers[0] / numbers[1] for numbers in (v2, v1) if len(numbers) == 2]
    return min(quotas, default=None)


def count_usable_cores(rounding: Callable[[float], int] = math.floor) -> int:
    """Return how many CPUs this process may keep busy, by its affinity and its quota. That is at least one."""
    return max(1, rounding(min(len(allowed_cpus()), cpu_quota() or math.inf)))


def memory_limit() -> int | None:
    """Return the bytes of memory that this process and its group may use; None for no limit."""
    limits: list[int] = []
    for folder in _list_group_folders("memory"):
        for limit_file, _ in MEMORY:
            limits += _read_numbers(folder / limit_file)
    return min((size_bytes for size_bytes in limits if size_bytes < UNLIMITED), default=None)


def free_bytes() -> int:
    """Return how much more memory this process may take, by the tightest limit that is known."""
    return max(0, min(_list_free_bytes(), default=UNLIMITED))


def count_as_free(measure_bytes: Callable[[], int]) -> None:
    """Let `free_bytes` include memory that other processes will give up, so that no run is refused because of them."""
    _reclaimable.append(measure_bytes)


def allow_files_for(num_processes: int) -> None:
    """Raise the limit on open files to make room for this many child processes, up to the hard limit."""
    count = 256 + 9 * num_processes  # each process needs pipes, sockets and shared memory
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= soft < count:
        soft = count if hard == resource.RLIM_INFINITY else min(count, hard)
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def _list_free_bytes() -> Iterator[int]:
    """Yield the bytes that are left under each limit: the machine's memory, `ulimit -v`, and the control groups."""
    reclaimable_bytes = sum(measure() for measure in _reclaimable)
    with suppress(OSError):  # a sandbox may have no /proc
        yield psutil.virtual_memory().available + reclaimable_bytes
    ulimit_bytes, _ = resource.getrlimit(resource.RLIMIT_AS)
    if ulimit_bytes != resource.RLIM_INFINITY:
        yield from (ulimit_bytes - 1024 * used_kib for used_kib in _read_numbers(PROC / "self/status", "VmSize:"))
    for folder in _list_group_folders("memory"):
        for limit_file, usage_file in MEMORY:
            limit_bytes = _read_numbers(folder / limit_file)
            used_bytes = _read_numbers(folder / usage_file)
            if limit_bytes and used_bytes:
                yield limit_bytes[0] - used_bytes[0] + _read_cached_bytes(folder / "memory.stat") + reclaimable_bytes


def _read_cached_bytes(stat: Path) -> int:
    """Return the bytes of a control group that the kernel frees on demand. In cgroup v1, "total" includes subgroups."""
    cached_bytes = 0
    for name in CACHES:
        cached_bytes += sum(_read_numbers(stat, f"total_{name}") or _read_numbers(stat, name))
    return cached_bytes


def _list_group_folders(controller: str) -> Iterator[Path]:
    """Yield the folders of this process's control group and of its ancestors, for cgroup v1 and v2.

    A container often has its own group mounted at the root, although /proc still gives its path on the host.
    """
    for line in _read_lines(PROC / "self/cgroup"):
        _, controllers, path = line.split(":", 2)  # such as "4:cpu,cpuacct:/job" in cgroup v1, and "0::/job" in v2
        if controllers and controller not in controllers.split(","):
            continue
        mount_points = (GROUPS / controllers, GROUPS / controller) if controllers else (GROUPS, GROUPS / "unified")
        for mount_point in mount_points:  # systems differ in which of the two they use
            group = mount_point / path.strip("/")
            yield from (folder for folder in (group, *group.parents) if folder.is_relative_to(mount_point))


def _read_numbers(file: Path, name: str = "") -> list[int]:
    """Return the numbers in the first line of a /proc or cgroup file that begins with `name`."""
    words = next((line.split() for line in _read_lines(file) if line.startswith(name)), [])
    return [int(word) for word in words if word.isdecimal()]


def _read_lines(file: Path) -> list[str]:
    try:
        return file.read_text(encoding="utf-8").splitlines()
    except OSError:
        return []
