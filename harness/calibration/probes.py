"""Compiled loops that measure one core, or two; every time is in nanoseconds.

Two cores take turns, or start together, by a flag that both poll, without the interpreter or system calls in between.
The system may interrupt a core, which spoils a round: callers take a low quantile of many short rounds.
"""

import os
import threading
import time
from collections.abc import Callable, Sequence
from queue import SimpleQueue
from typing import Any

import numpy as np
from numba import njit, types

from harness.environment.system import is_linux
from harness.kernels.access import MUTEX, SPIN
from harness.kernels.native import atomic_add, load_acquire, lock_mutex, store_release, unlock_mutex, wait_a_little
from harness.kernels.numbers import hashed

WORDS = 8  # int64 words in a cache line of 64 bytes
_MONOTONIC = getattr(time, "CLOCK_UPTIME_RAW", time.CLOCK_MONOTONIC)  # on macOS the latter counts whole microseconds

_read_clock = types.ExternalFunction("clock_gettime", types.int32(types.int32, types.intp))


def on_cores(cpus: Sequence[int], bodies: Sequence[Callable[[], Any]]) -> None:
    """Run each body in a thread of its own, which on Linux is bound to the matching CPU, and wait for all of them.

    No body begins before all threads are bound.

    Raises:
        BaseException: the first exception of any body, at once. The other body may spin until this process ends.
    """
    ends = SimpleQueue[BaseException | None]()  # each thread puts its error here, or None if it has succeeded
    bound = threading.Barrier(len(cpus))

    def run(cpu: int, body: Callable[[], Any]) -> None:
        try:
            if is_linux():
                os.sched_setaffinity(0, {cpu})
            bound.wait()
            body()
            ends.put(None)
        except BaseException as error:
            ends.put(error)
            bound.abort()

    threads = [threading.Thread(target=run, args=pair, daemon=True) for pair in zip(cpus, bodies, strict=True)]
    for thread in threads:
        thread.start()
    for _ in threads:
        if failure := ends.get():
            raise failure
    for thread in threads:
        thread.join()


def ring(num_lines: int, seed: int = 0) -> tuple[np.ndarray, np.ndarray]:
    """Return memory in which every cache line holds the index of the next line of a random tour.

    Returns:
        the memory, int64 of shape (num_lines * WORDS,), and the tour, int64 of shape (num_lines,).
    """
    tour = np.random.default_rng(seed).permutation(num_lines)
    memory = np.zeros(num_lines * WORDS, np.int64)
    memory[tour * WORDS] = np.roll(tour, -1)
    return memory, tour


@njit(nogil=True, cache=True)
def now_ns() -> int:
    """Return the time of the monotonic clock."""
    timespec = np.empty(2, np.int64)
    _read_clock(_MONOTONIC, timespec.ctypes.data)
    return timespec[0] * 1_000_000_000 + timespec[1]


@njit(nogil=True, cache=True)
def _await(flag, value):
    while load_acquire(flag, 0) < value:
        pass


@njit(nogil=True, cache=True)
def _start_together(flag, round_number):
    """Start a round when both cores have arrived."""
    atomic_add(flag, 0, 1)
    _await(flag, 2 * (round_number + 1))


@njit(nogil=True, cache=True)
def chase(memory, start, count):
    """Follow the tour, so that every load waits for the one before."""
    line = start
    for _ in range(count):
        line = memory[line * WORDS]
    return line


@njit(nogil=True, cache=True)
def touch(memory, tour):
    """Add 1 to a word in every cache line, with loads and stores that need not wait for each other."""
    for line in tour:
        memory[line * WORDS + 1] += 1


@njit(nogil=True, cache=True)
def lay_ring(memory, stride=1):
    """Fill memory with a random tour (Sattolo, IPL 1986): every `stride`-th cache line holds the index of the next."""
    count = len(memory) // (WORDS * stride)
    for stop in range(count):
        memory[stop * stride * WORDS] = stop * stride
    for stop in range(count - 1, 0, -1):
        current = stop * stride * WORDS
        other = np.int64(hashed(0, stop) % np.uint64(stop)) * stride * WORDS
        memory[current], memory[other] = memory[other], memory[current]


@njit(nogil=True, cache=True)
def chase_ns(memory, count, last):
    """Return the time per line of `count` steps of the tour, and write the line where it ends to `last`, shape (1,)."""
    start_ns = now_ns()
    last[0] = chase(memory, 0, count)
    return (now_ns() - start_ns) / count


@njit(nogil=True, cache=True)
def dirty(flag, memory, tour, rounds):
    """Write every cache line in each round, while the other core runs `dirty_ns`."""
    for turn in range(rounds):
        _await(flag, 2 * turn)
        touch(memory, tour)
        store_release(flag, 0, 2 * turn + 1)


@njit(nogil=True, cache=True)
def dirty_ns(flag, memory, tour, rounds, times, last):
    """Follow the tour through lines that the other core has written, then write them; times are per line.

    Args:
        times: receives the times of the reads and of the writes that follow, shape (rounds, 2).
        last: the line where the tour ended, shape (1,), so that the compiler does not remove the loop.
    """
    for turn in range(rounds):
        _await(flag, 2 * turn + 1)
        start_ns = now_ns()
        last[0] = chase(memory, tour[0], len(tour))
        middle_ns = now_ns()
        touch(memory, tour)
        times[turn, 0] = (middle_ns - start_ns) / len(tour)
        times[turn, 1] = (now_ns() - middle_ns) / len(tour)
        store_release(flag, 0, 2 * turn + 2)


@njit(nogil=True, cache=True)
def gather_scatter(weights, coordinates, count, atomic):
    """Apply updates that read `count` coordinates, then add to all of them, as for sparse samples."""
    number = np.float32(0.0)
    for start in range(0, len(coordinates), count):
        first = second = third = fourth = np.float32(0.0)  # four partial sums, whose additions are independent
        for position in range(start, start + count, 4):
            first += weights[np.uint32(coordinates[position])]
            second += weights[np.uint32(coordinates[position + 1])]
            third += weights[np.uint32(coordinates[position + 2])]
            fourth += weights[np.uint32(coordinates[position + 3])]
        number = (first + second + third + fourth) * np.float32(1e-9)
        for position in range(start, start + count):
            if atomic:
                atomic_add(weights, np.uint32(coordinates[position]), number)
            else:
                weights[np.uint32(coordinates[position])] += number
    return number


@njit(nogil=True, cache=True)
def gather_scatter_ns(flag, weights, coordinates, count, atomic, times):
    """Time `gather_scatter` in rounds, while another core does the same.

    Args:
        coordinates: int32, shape (rounds, updates * count).
        times: receives the begin and end of each round, shape (rounds, 2).
    """
    for turn in range(len(times)):
        _start_together(flag, turn)
        times[turn, 0] = now_ns()
        gather_scatter(weights, coordinates[turn], count, atomic)
        times[turn, 1] = now_ns()


@njit(nogil=True, cache=True)
def interleaved_ns(flags, models, mine, coordinates, count, atomic, times):
    """Run `gather_scatter_ns` for one case after another, in several passes, while another core does the same.

    Args:
        flags: the flags by which the two cores start together, shape (cases, passes, 1).
        models: two models for each case, shape (cases, 2, elements).
        mine: which of the two models this core updates, shape (cases,).
        coordinates: int32, shape (cases, passes, rounds, updates * count).
        atomic: whether each case uses atomic additions, shape (cases,).
        times: receives the begin and end of each round, shape (cases, passes, rounds, 2).
    """
    for turn in range(flags.shape[1]):
        for case in range(len(models)):
            model = models[case, mine[case]]
            gather_scatter_ns(flags[case, turn], model, coordinates[case, turn], count, atomic[case], times[case, turn])


@njit(nogil=True, cache=True)
def additions_ns(weights, coordinates, atomic, times):
    """Time additions to the core's own lines, atomic or not; times are per addition.

    Args:
        coordinates: int32, shape (rounds, additions).
        times: receives the time of each round, shape (rounds,).
    """
    for turn in range(len(times)):
        start_ns = now_ns()
        for coordinate in coordinates[turn]:
            if atomic:
                atomic_add(weights, np.uint32(coordinate), np.float32(1e-9))
            else:
                weights[np.uint32(coordinate)] += np.float32(1e-9)
        times[turn] = (now_ns() - start_ns) / coordinates.shape[1]


@njit(nogil=True, cache=True)
def polls_ns(words, turn, polls):
    """Return the time per poll of a worker that waits for the spin lock in `words`, from its `turn`-th poll on."""
    start_ns = now_ns()
    for poll in range(turn, turn + polls):
        if load_acquire(words, SPIN) != 0:
            break
        wait_a_little(poll)
    return (now_ns() - start_ns) / polls


@njit(nogil=True, cache=True)
def hold_mutex_ns(flag, words, rounds, hold_ns, times):
    """Hold a mutex for a while in each round, then release it; the other core runs `take_mutex_ns`.

    Args:
        hold_ns: how long to hold the mutex in each round, shape (rounds,).
        times: receives when this core began and finished releasing the mutex, shape (rounds, 2).
    """
    address = words.ctypes.data + 4 * MUTEX  # `words` is the array of `lock_words`, and `MUTEX` an index into it
    for turn in range(rounds):
        lock_mutex(address)
        store_release(flag, 0, 2 * turn + 1)
        until = now_ns() + hold_ns[turn]
        while now_ns() < until:
            pass
        times[turn, 0] = now_ns()
        unlock_mutex(address)
        times[turn, 1] = now_ns()
        _await(flag, 2 * turn + 2)


@njit(nogil=True, cache=True)
def take_mutex_ns(flag, words, rounds, times):
    """Ask for the mutex that the other core holds, and sleep on it if it is held for long.

    Args:
        times: receives when this core requested and acquired the mutex, shape (rounds, 2).
    """
    address = words.ctypes.data + 4 * MUTEX
    for turn in range(rounds):
        _await(flag, 2 * turn + 1)
        times[turn, 0] = now_ns()
        lock_mutex(address)
        times[turn, 1] = now_ns()
        unlock_mutex(address)
        store_release(flag, 0, 2 * turn + 2)


@njit(nogil=True, cache=True)
def contend_for_mutex_ns(flag, words, hold_ns, times):
    """Take a mutex again and again while another core does the same, and hold it as long as an update of a kernel.

    Args:
        times: receives when this core acquired the mutex, began to release it and had released it, shape (turns, 3).
    """
    address = words.ctypes.data + 4 * MUTEX
    _start_together(flag, 0)
    for turn in range(len(times)):
        lock_mutex(address)
        times[turn, 0] = now_ns()
        until = times[turn, 0] + hold_ns
        while now_ns() < until:
            pass
        times[turn, 1] = now_ns()
        unlock_mutex(address)
        times[turn, 2] = now_ns()


@njit(nogil=True, cache=True)
def stream_ns(values, total):
    """Sum all values into `total`, shape (1,), and return the time per element."""
    start_ns = now_ns()
    total[0] = values.sum()
    return (now_ns() - start_ns) / len(values)
