"""The first release's kernels of simulated caches and locks, in which each rank had the core of its number.

This module stands for three old ones. The import hook cannot wrap these functions, since compiled code calls them.
"""

from typing import Any

from numba import njit

from hardware.simulated.shared_memory import cache_lines, core_cache, memory_locks
from harness.calibration import probes


def __getattr__(name: str) -> Any:
    for module in (cache_lines, core_cache, memory_locks):
        if not name.startswith("__") and hasattr(module, name):
            return getattr(module, name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


@njit(nogil=True)
def pass_row(lines: Any, rank: int, row_lines: Any, nonzeros: int) -> None:
    """Pass `rank` on as `core`."""
    cache_lines.pass_row(lines, rank, row_lines, nonzeros)


@njit(nogil=True)
def read_line(lines: Any, rank: int, line: int) -> Any:
    """Pass `rank` on as `core`."""
    return cache_lines.read_line(lines, rank, line)


@njit(nogil=True)
def write_line(lines: Any, rank: int, line: int) -> Any:
    """Pass `rank` on as `core`."""
    return cache_lines.write_line(lines, rank, line)


@njit(nogil=True)
def read_lines_s(lines: Any, base: int, rank: int, touched: Any, nonzeros: int, costs: Any, now_s: float) -> Any:
    """Pass `rank` on as `core`."""
    return cache_lines.read_lines_s(lines, base, rank, touched, nonzeros, costs, now_s)


@njit(nogil=True)
def write_lines_s(lines: Any, base: int, rank: int, touched: Any, block: Any, shift: Any, now_s: float) -> Any:
    """Pass `rank` on as `core`."""
    return cache_lines.write_lines_s(lines, base, rank, touched, block, shift, now_s)


@njit(nogil=True)
def add_atomically_s(lines: Any, base: int, rank: int, touched: Any, block: Any, shift: Any, now_s: float) -> Any:
    """Pass `rank` on as `core`."""
    return cache_lines.add_atomically_s(lines, base, rank, touched, block, shift, now_s)


@njit(nogil=True)
def use(cached: Any, rank: int, number: int, line: int) -> Any:
    """Pass `rank` on as `core`."""
    return core_cache.use(cached, rank, number, line)


@njit(nogil=True)
def drop(cached: Any, rank: int, number: int, line: int) -> None:
    """Pass `rank` on as `core`."""
    core_cache.drop(cached, rank, number, line)


@njit(nogil=True)
def may_write(worker: Any, lines: Any, rank: int, touched: Any, locks: Any, costs: Any) -> Any:
    """Put the worker on the core of its rank, and take its locks."""
    worker.core = rank
    return memory_locks.may_write(worker, lines, touched, locks, costs)


@njit(nogil=True)
def looks_ns(words: Any, turn: int, looks: int) -> Any:
    """Pass `looks` on as `polls`."""
    return probes.polls_ns(words, turn, looks)
