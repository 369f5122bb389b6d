"""Simulates the locks around updates, in compiled code: which worker gets a lock next, and how long that takes.

spin lock     a waiting worker polls all the time for `spin_s`, and takes the lock as soon as it is released (one of
              several waiting workers, each as likely); after that it polls every `yield_s`, since it yields its core
              between polls, and mostly finds the lock taken: the worker that released it asks again an atomic operation
              later, and claims the line that others have read
mutex         a worker that finds it held sleeps about `doze_s` later; releasing it wakes the worker that has waited
              longest (`wake_s`), which looks again `sleep_s` later. If that one is not asleep yet, both make a needless
              system call (`futex_s`, the waiting one from when it found the mutex held: it is often first)
per coord.    one after the other, ascending: a worker that waits for one holds those before; an atomic operation each
round robin   workers write in the order of tickets; the next one continues when the line has arrived
"""

from typing import NamedTuple

import numpy as np
from numba import njit

from hardware.simulated.shared_memory.cache_lines import add_atomically_s
from hardware.simulated.shared_memory.memory_records import BEGIN, NOBODY
from harness.kernels.access import ATOMIC, GLOBAL_MUTEX, GLOBAL_SPIN, PER_COORDINATE, ROUND_ROBIN
from harness.kernels.native import called
from harness.kernels.numbers import hashed

DOZE_SPREAD = 0.4  # fraction of `doze_s` by which it varies, up and down: seen when two cores of a Xeon pass a mutex on

# whether the lock is held, the rank that took it last, and a round robin's next ticket and the ticket whose turn it is
LOCK = np.dtype([("held", np.int64), ("last", np.int64), ("tickets", np.int64), ("serving", np.int64)])


class LockQueues(NamedTuple):
    """The locks for which workers wait.

    Args:
        locking: the kind of lock, as in `harness.kernels.access`.
        state: one LOCK record, shape (1,).
        free_s: the time until which each coordinate's lock is held, inf if it is not determined yet, shape
            (coordinates,).
        first_line: the first line of the coordinates' locks, in `lines`.
        line_shift: log2 of the number of locks in a line.
    """

    locking: int
    state: np.ndarray
    free_s: np.ndarray
    first_line: np.uint64
    line_shift: np.uint64


@called
def _has_line(workers, rank, last):
    """Return whether a worker's core holds the line of a lock that `last` wrote."""
    return last != NOBODY and workers[last].core == workers[rank].core


@called
def _transfer_s(workers, lines, rank, last):
    """Return the seconds to fetch the line of a lock that `last` wrote."""
    if last == NOBODY or _has_line(workers, rank, last):
        return 0.0
    return lines.fetch_s[workers[rank].core, workers[last].core]


@called
def _end_wait(worker, until_s):
    """Count the time that the worker has waited, if any."""
    if worker.since_s < np.inf:
        worker.waited_s += until_s - worker.since_s
        worker.since_s = np.inf


@called
def has_begun(workers, rank, lines, locks, costs):
    """Take the lock or a ticket and pay for it, or begin to wait; return whether the update has begun."""
    worker = workers[rank]
    lock = locks.state[0]
    if locks.locking in (GLOBAL_SPIN, GLOBAL_MUTEX):
        if lock.held:
            worker.since_s, worker.looked_s = min(worker.since_s, worker.next_s), worker.next_s
            worker.next_s = np.inf
            return False
        lock.held = 1
        _end_wait(worker, worker.next_s)
        if locks.locking == GLOBAL_SPIN and _has_line(workers, rank, lock.last):
            worker.next_s += worker.pace * _claim_s(workers, rank, lines)
    elif locks.locking == ROUND_ROBIN:
        worker.ticket = lock.tickets
        lock.tickets += 1
    worker.next_s += worker.pace * (costs.lock_s + _transfer_s(workers, lines, rank, lock.last))
    lock.last = rank
    return True


@called
def may_write(worker, lines, touched, locks, costs):
    """Take the locks of coordinates, or check whose turn it is; return the seconds, or -1 if it has to wait."""
    if locks.locking == ROUND_ROBIN and locks.state[0].serving != worker.ticket:
        worker.since_s, worker.next_s = worker.next_s, np.inf
        return -1.0
    if locks.locking != PER_COORDINATE:
        return 0.0
    _end_wait(worker, worker.next_s)
    while worker.taken < len(touched):
        j = np.uint32(touched[worker.taken])
        if locks.free_s[j] > worker.next_s:
            worker.since_s, worker.next_s = worker.next_s, locks.free_s[j]
            return -1.0
        locks.free_s[j] = np.inf
        worker.taken += 1
    block = np.uint64(1)
    now_s = worker.next_s
    stall_s = add_atomically_s(lines, locks.first_line, worker.core, touched, block, locks.line_shift, now_s)
    return stall_s + costs.atomic_s * len(touched)  # the cost of acquiring the locks; a release is a plain store


@called
def has_ended(workers, rank, row, lines, locks, costs, update):
    """Release the locks that a worker's update holds.

    Args:
        update: the number of the update, which seeds the random choices, such as the next holder of a spin lock.
    """
    if locks.locking == PER_COORDINATE:
        _release_coordinates(workers, rank, row, locks)
        return
    _release(workers, rank, lines, locks, costs, update)


@called
def _release_coordinates(workers, rank, touched, locks):
    """Release the locks of coordinates when the update ends, and let the workers that wait for locks look then."""
    worker = workers[rank]
    for j in touched:
        locks.free_s[np.uint32(j)] = worker.next_s
    for other in range(len(workers)):
        if workers[other].since_s < np.inf and workers[other].next_s == np.inf:
            workers[other].next_s = worker.next_s


@called
def _release(workers, rank, lines, locks, costs, update):
    """Release the lock or the turn, and notify the worker that waits for it."""
    worker = workers[rank]
    lock = locks.state[0]
    if locks.locking == GLOBAL_SPIN:
        lock.held = 0
        if _wake_spinners(workers, worker.next_s, costs, update):
            worker.next_s += worker.pace * costs.atomic_s
        return
    if locks.locking == ROUND_ROBIN:
        lock.serving += 1
        _notify(workers, rank, worker.next_s, lines, locks)
        return
    lock.held = 0
    next_rank = _find_next_waiter(workers, locks)
    if next_rank != NOBODY:
        doze_s = costs.doze_s * (1 + DOZE_SPREAD * (_draw_uniform(hashed(update, rank)) - 1))
        asleep = worker.next_s - workers[next_rank].looked_s > workers[next_rank].pace * doze_s
        again_s = worker.next_s + workers[next_rank].pace * (costs.wake_s + costs.sleep_s)
        if not asleep:  # it notices before it sleeps that the mutex has been released
            again_s = max(worker.next_s, workers[next_rank].looked_s + workers[next_rank].pace * costs.futex_s)
        _notify(workers, rank, again_s, lines, locks)
        worker.next_s += worker.pace * (costs.wake_s if asleep else costs.futex_s)


@called
def _draw_uniform(random):
    """Return a number in [0, 2) made from 64 random bits."""
    return np.float64(random >> np.uint64(11)) * 2.0**-52


@called
def _is_waiting(worker):
    """Return whether a worker waits for a lock without knowing when it will be free."""
    return worker.since_s < np.inf and worker.next_s == np.inf


@called
def _claim_s(workers, rank, lines):
    """Return the seconds to claim the line of a lock that other cores have read; 0 if there are none."""
    claim_s = 0.0
    core = workers[rank].core
    for other in workers:
        if other.since_s < np.inf and other.core != core:
            claim_s = max(claim_s, lines.fetch_s[core, other.core])
    return claim_s


@called
def _wake_spinners(workers, now_s, costs, update):
    """Schedule the next poll of each yielding worker, and of one random spinning one; return whether any waits."""
    spinning = 0
    waiting = False
    for other in workers:
        waiting |= other.since_s < np.inf
        if _is_waiting(other) and not _is_spinning(other, now_s, costs):
            apart_s = other.pace * costs.yield_s
            yields_s = now_s - other.since_s - other.pace * costs.spin_s  # how long ago it began to yield
            looks = np.ceil(yields_s / apart_s) if apart_s > 0 else 0.0
            other.next_s = max(now_s, now_s - yields_s + looks * apart_s)
        else:
            spinning += _is_waiting(other)
    if spinning:
        drawn = np.int64(hashed(update, 0) % np.uint64(spinning))
        for other in workers:
            if _is_waiting(other):
                if drawn == 0:
                    other.next_s = now_s
                drawn -= 1
    return waiting


@called
def _is_spinning(worker, now_s, costs):
    """Return whether a waiting worker polls all the time."""
    return now_s - worker.since_s <= worker.pace * costs.spin_s


@called
def _find_next_waiter(workers, locks):
    """Return the waiting worker whose turn it is, or that has waited longest; NOBODY if none waits."""
    next_rank = NOBODY
    for other in range(len(workers)):
        if not _is_waiting(workers[other]):
            continue
        if locks.locking == ROUND_ROBIN:
            if workers[other].ticket == locks.state[0].serving:
                next_rank = other
        elif next_rank == NOBODY or workers[other].since_s < workers[next_rank].since_s:
            next_rank = other
    return next_rank


@called
def _notify(workers, rank, news_s, lines, locks):
    """Notify the next waiting worker that `rank` has released the lock: the line arrives after `news_s`."""
    next_rank = _find_next_waiter(workers, locks)
    if next_rank == NOBODY:
        return
    workers[next_rank].next_s = news_s + workers[next_rank].pace * _transfer_s(workers, lines, next_rank, rank)
    if locks.locking == ROUND_ROBIN:
        _end_wait(workers[next_rank], workers[next_rank].next_s)


@njit(nogil=True, cache=True)
def bury(now_s, rank, workers, lines, locks, costs):
    """Stop a worker that has died. Its locks stay held; if it was about to take a lock, the next worker may take it.

    Returns:
        whether it holds a lock, or a turn.
    """
    worker = workers[rank]
    worker.next_s = worker.since_s = np.inf
    if locks.locking in (GLOBAL_SPIN, GLOBAL_MUTEX) and not locks.state[0].held:
        late_s = costs.sleep_s if locks.locking == GLOBAL_MUTEX else 0.0
        _notify(workers, rank, now_s + late_s, lines, locks)
    if locks.locking == PER_COORDINATE:
        return worker.taken > 0
    return locks.locking > ATOMIC and worker.event > BEGIN  # the kinds above ATOMIC are those with locks
