"""Compiled functions that take and release locks around a worker's reads and writes; see `harness.kernels.access`.

A worker that finds a lock taken adds its wait to `clock`, an int64 array of shape (3,). Its first two elements get the
seconds and nanoseconds from `clock_gettime`, and the third sums the nanoseconds waited. A spinning worker reads the
clock between its polls, and not once it has the lock, so that the timing hardly delays the others.
"""

import time

import numpy as np
from numba import njit, types

from harness.kernels.access import (
    ABANDONED,
    COORDINATES,
    GLOBAL_MUTEX,
    GLOBAL_SPIN,
    MUTEX,
    PER_COORDINATE,
    ROUND_ROBIN,
    SERVING,
    SPIN,
    TICKET,
)
from harness.kernels.native import (
    atomic_add,
    compare_and_swap,
    inlined,
    load_acquire,
    lock_mutex,
    store_release,
    try_mutex,
    unlock_mutex,
    wait_a_little,
)

WAITED_NS = 2  # the place of the time waited in `clock`

_read_clock = types.ExternalFunction("clock_gettime", types.int32(types.int32, types.intp))
_MONOTONIC = getattr(time, "CLOCK_UPTIME_RAW", time.CLOCK_MONOTONIC)  # that of `time.perf_counter`, also on macOS


@njit(nogil=True)
def read_clock_ns(clock: np.ndarray | None, clock_id: int = _MONOTONIC) -> int:
    """Return the nanoseconds of a clock of the system, or 0 without a `clock` to read it into."""
    if clock is None:
        return 0
    _read_clock(clock_id, clock.ctypes.data)
    return clock[0] * 1_000_000_000 + clock[1]


@njit(nogil=True)
def _add_wait(clock: np.ndarray | None, waited_ns: int) -> None:
    if clock is not None:
        clock[WAITED_NS] += waited_ns


@njit(nogil=True)
def _wait_for_turn(words: np.ndarray, ticket: int, clock: np.ndarray | None) -> None:  # for round_robin
    begin_ns = end_ns = read_clock_ns(clock)
    turn = 0
    while load_acquire(words, SERVING) != ticket and not load_acquire(words, ABANDONED):
        wait_a_little(turn)
        turn += 1
        end_ns = read_clock_ns(clock)
    _add_wait(clock, end_ns - begin_ns)


@njit(nogil=True)
def _wait_for_lock(words: np.ndarray, word: int, clock: np.ndarray | None) -> None:
    begin_ns = end_ns = read_clock_ns(clock)
    turn = 0
    while load_acquire(words, word) != 0 or not compare_and_swap(words, word, 0, 1):  # 0 is open, and 1 is taken
        if load_acquire(words, ABANDONED):  # a worker has failed, and may never release the lock
            break
        wait_a_little(turn)
        turn += 1
        end_ns = read_clock_ns(clock)
    _add_wait(clock, end_ns - begin_ns)


@njit(nogil=True)
def _wait_for_mutex(address: int, clock: np.ndarray | None) -> None:
    begin_ns = read_clock_ns(clock)
    lock_mutex(address)
    _add_wait(clock, read_clock_ns(clock) - begin_ns)


@inlined
def _lock(words: np.ndarray, word: int, clock: np.ndarray | None) -> None:
    if not compare_and_swap(words, word, 0, 1):
        _wait_for_lock(words, word, clock)


@inlined
def begin(locking: int, words: np.ndarray, clock: np.ndarray | None = None) -> int:
    """Take the locks that a gradient needs. Return its place in the order of round_robin, or else 0, as a ticket."""
    if locking == GLOBAL_SPIN:
        _lock(words, SPIN, clock)
    elif locking == GLOBAL_MUTEX:
        if try_mutex(words.ctypes.data + 4 * MUTEX) != 0:
            _wait_for_mutex(words.ctypes.data + 4 * MUTEX, clock)
    elif locking == ROUND_ROBIN:
        return np.int64(atomic_add(words, TICKET, 1))
    return np.int64(0)


@inlined
def before_write(
    locking: int, words: np.ndarray, ticket: int, coordinates: np.ndarray, clock: np.ndarray | None = None
) -> None:
    """Take the locks that the writes need, after the gradient is computed.

    Args:
        coordinates: the coordinates to write, ascending, so that no two workers wait for each other.
    """
    if locking == PER_COORDINATE:
        for coordinate in coordinates:
            _lock(words, COORDINATES + np.int64(coordinate), clock)
    elif locking == ROUND_ROBIN and load_acquire(words, SERVING) != ticket:
        _wait_for_turn(words, ticket, clock)


@inlined
def end(locking: int, words: np.ndarray, ticket: int, coordinates: np.ndarray) -> None:
    """Release all locks after the writes."""
    if locking == GLOBAL_SPIN:
        store_release(words, SPIN, 0)
    elif locking == GLOBAL_MUTEX:
        unlock_mutex(words.ctypes.data + 4 * MUTEX)
    elif locking == PER_COORDINATE:
        for coordinate in coordinates:
            store_release(words, COORDINATES + np.int64(coordinate), 0)
    elif locking == ROUND_ROBIN:
        store_release(words, SERVING, np.int32(ticket + 1))
