"""Measures for how long other programs kept workers from their cores.

Linux counts the time in which a thread is ready to run and has no core: its run-queue delay. A run causes some of this
delay itself, with gloo's threads or with more workers than cores. So the delay counts only up to the CPU time that the
worker's cores gave to other programs, which is their busy time less the CPU time of the run.
"""

import multiprocessing
import os
import threading
import time
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path

PROC = Path("/proc")
TICK_S = 1 / os.sysconf("SC_CLK_TCK")  # the resolution of /proc/stat


@dataclass(frozen=True)
class CoreUsage:
    """How one worker's cores were used while it trained.

    Args:
        host: identifies the kernel, which containers on one machine share.
        cpus: the worker's CPUs.
        wall_s: the length of the measurement.
        delay_s: the run-queue delay of the thread that trains.
        busy_s: the CPU time of all programs on these CPUs.
        own_s: the CPU time of the worker.
        runner_s: the CPU time of the process or thread that started the workers, which may use any core.
    """

    host: str
    cpus: frozenset[int]
    wall_s: float
    delay_s: float
    busy_s: float
    own_s: float
    runner_s: float


class CoreWatch:
    """Measures the use of a worker's cores. Create it in the thread that trains.

    Args:
        cpus: the worker's CPUs.
        is_thread: whether the worker shares its process with other workers.
        loaders: the ids of its loader processes, which do not count as other programs.
    """

    def __init__(self, cpus: Collection[int], is_thread: bool = False, loaders: Collection[int] = ()) -> None:
        self._cpus = frozenset(cpus)
        self._is_thread = is_thread
        self._loaders = loaders
        self._start = self._read()

    def usage(self) -> CoreUsage | None:
        """Return the usage of the cores since the start; None if the system does not count it."""
        if self._start is None or (end := self._read()) is None:
            return None
        _, start_times = self._start
        host, end_times = end
        differences_s = [now - then for now, then in zip(end_times, start_times, strict=True)]
        wall_s, delay_s, busy_s, own_s, runner_s = differences_s
        return CoreUsage(host, self._cpus, wall_s, delay_s, busy_s, own_s, runner_s)

    def _read(self) -> tuple[str, tuple[float, ...]] | None:
        """Return the host's id and the readings of five running clocks, whose differences make up a `CoreUsage`."""
        try:
            host = (PROC / "sys/kernel/random/boot_id").read_text()
            delay_s = 1e-9 * int((PROC / "thread-self/schedstat").read_text().split()[1])  # field 1: run-queue delay
            unused_s = _read_unused_s(self._cpus)
            wall_s = time.perf_counter()
            busy_s = len(self._cpus) * wall_s - unused_s  # a CPU is busy whenever it is not unused
            own_s, runner_s = self._read_cpu_times()
            return host, (wall_s, delay_s, busy_s, own_s, runner_s)
        except OSError, LookupError:
            return None

    def _read_cpu_times(self) -> tuple[float, float]:
        """Return the CPU seconds of the worker with its loaders, and those of the runner that has started it."""
        if self._is_thread:
            main = threading.main_thread().ident
            assert main is not None
            return time.thread_time(), time.clock_gettime(time.pthread_getcpuclockid(main))
        parent = multiprocessing.parent_process()
        own_s = time.process_time() + sum(map(_read_cpu_s, self._loaders))
        return own_s, _read_cpu_s(parent.pid) if parent and parent.pid else 0.0


def _read_cpu_s(pid: int) -> float:
    # Python lacks clock_getcpuclockid(3). Linux encodes a process's CPU clock as ~pid, with type 2 in the low 3 bits.
    return time.clock_gettime((~pid << 3) | 2)


def disturbance(usages: Sequence[CoreUsage | None]) -> dict[str, float]:
    """Return `perf/disturbed_frac`, the largest fraction of time that a worker lost to other programs, if known."""
    measured = [usage for usage in usages if usage is not None]
    lost_fracs = [_compute_lost_frac(usage, measured) for usage in measured]
    return {"perf/disturbed_frac": max(lost_fracs)} if lost_fracs else {}


def _compute_lost_frac(usage: CoreUsage, usages: Sequence[CoreUsage]) -> float:
    """Return the fraction of a worker's time that other programs took: its delay, but at most their CPU time."""
    on_same_cpus = [other for other in usages if other.host == usage.host and other.cpus & usage.cpus]  # with itself
    workers_s = sum(other.own_s for other in on_same_cpus)
    foreign_s = usage.busy_s - workers_s - usage.runner_s - TICK_S * len(usage.cpus)  # each CPU may be a tick off
    return max(0.0, min(usage.delay_s, foreign_s, usage.wall_s)) / usage.wall_s


def _read_unused_s(cpus: Collection[int]) -> float:
    """Return the time in which CPUs ran no program. Linux measures idle time, but only samples busy time."""
    rows = dict(line.split(maxsplit=1) for line in (PROC / "stat").read_text().splitlines() if line.startswith("cpu"))
    unused_ticks = (sum(map(int, rows[f"cpu{cpu}"].split()[3:8])) for cpu in cpus)  # the columns `idle` to `steal`
    return TICK_S * sum(unused_ticks)
