"""What a real thread does between two chunks of a native kernel, in compiled code.

    meet all workers, and start the clock
    until STOP:  claim a chunk; (`loop.py` trains on it); merge the replica if that is due; count the samples
    read the clock, and sleep until all workers have stopped

That is one *stretch*. The worker whose count reaches an evaluation point sets STOP. The others see it before their next
sample, and keep the rest of their chunk. So a snapshot makes nobody wait for a slow worker, and changes no chunk.
`hardware/real/stretches.py` prepares the stretches. `lanes.py` describes a worker's `lane` and the shared `words`.
"""

import time
from functools import cache
from typing import Any

import numpy as np
from numba import carray, cfunc, types

from harness.kernels import locks
from harness.kernels.access import COORDINATES, GLOBAL_MUTEX, GLOBAL_SPIN
from harness.kernels.lanes import (
    APART,
    AWAKE,
    CHUNK,
    COUNTED,
    ENTERED,
    HAS_WORK,
    IS_OVER,
    LEFT,
    START_NS,
    STARVED,
    STOP,
    TICKETS,
    open_lane,
    open_words,
)
from harness.kernels.locks import WAITED_NS, read_clock_ns
from harness.kernels.merge import merge_arrays
from harness.kernels.native import atomic_add, called, cast_to_pointer, load_acquire, store_release, wait_a_little

NAP_US = 50  # a straggler without a core of its own sleeps for this long at a time

_read = types.ExternalFunction("read", types.intp(types.int32, types.intp, types.intp))
_write = types.ExternalFunction("write", types.intp(types.int32, types.intp, types.intp))
_sleep_us = types.ExternalFunction("usleep", types.int32(types.uint32))
_CPU_TIME = time.CLOCK_THREAD_CPUTIME_ID


@cache
def compile_advance() -> Any:
    """Return `advance` as a C function. Kernels call it by its address, so that it is compiled only once."""
    return cfunc(types.int64(types.int64, types.int64), cache=True)(advance)


def advance(lane_address: int, clock_address: int) -> int:
    """Return HAS_WORK once the worker has indices to train on, or IS_OVER once the stretch is over for all workers."""
    lane = open_lane(lane_address)
    words = open_words(lane.words, TICKETS + APART * lane.num_workers)
    clock = open_words(clock_address, WAITED_NS + 1)
    is_late = False  # whether the stretch was over before this worker could do anything
    if lane.begin_ns == 0:  # the worker's first call in this stretch
        _start_together(lane, words, clock)
        is_late = load_acquire(words, STOP) != 0
    if _find_work(lane, words, clock):
        return HAS_WORK
    if not is_late:
        lane.end_ns = read_clock_ns(clock)
    _sleep_until_all_arrive(lane, words, LEFT, clock)  # back in Python, it would take a core from a worker that trains
    return IS_OVER


@called
def _start_together(lane: Any, words: np.ndarray, clock: np.ndarray) -> None:
    """Sleep while any worker is in Python, and then spin, so that waking up is off the clock too."""
    _sleep_until_all_arrive(lane, words, ENTERED, clock)
    if atomic_add(words, AWAKE, 1) == lane.num_workers - 1:  # the last worker to wake up starts the clock
        store_release(words, START_NS, read_clock_ns(clock))
    polls = 0  # `wait_a_little` yields the core once this is large
    while load_acquire(words, START_NS) == 0 and load_acquire(words, STOP) == 0:
        wait_a_little(polls)
        polls += lane.spare_workers > 0  # stays 0 if each worker has a core, since one that yields might miss the start
    lane.begin_ns = read_clock_ns(clock)
    if lane.lag > 0:
        lane.paid_cpu_ns = read_clock_ns(clock, _CPU_TIME)


@called
def _sleep_until_all_arrive(lane: Any, words: np.ndarray, counter: int, clock: np.ndarray) -> None:
    """Wait at a barrier. It is made of a pipe, since macOS has no `pthread_barrier_t`, and Python can break it."""
    if atomic_add(words, counter, 1) == lane.num_workers - 1:  # the last to arrive writes a byte for each sleeper
        _write(lane.pipe_in, lane.words, lane.num_workers - 1)  # any bytes will do
        return
    while _read(lane.pipe_out, clock.ctypes.data, 1) < 0:  # retries after a signal; `clock` is only room for the byte
        pass


@called
def _find_work(lane: Any, words: np.ndarray, clock: np.ndarray) -> bool:
    """Finish the worker's chunk if it is done, and claim the next. Return whether the worker goes on."""
    while True:
        if lane.lag > 0:
            _wait_as_straggler(lane, words, clock)
        if load_acquire(words, STOP):
            return False
        if lane.position < lane.length:
            return True
        lane.unmerged_samples += lane.samples
        lane.unmerged_updates += lane.updates
        lane.samples = 0
        lane.updates = 0
        if lane.common == 0 or _merge_if_due(lane, clock):  # with a replica, samples count only once they are merged
            lane.uncounted_samples += lane.unmerged_samples
            lane.uncounted_updates += lane.unmerged_updates
            lane.unmerged_samples = 0
            lane.unmerged_updates = 0
        if _count_samples(lane, words) or not _claim_chunk(lane, words, clock):
            return False


@called
def _count_samples(lane: Any, words: np.ndarray) -> bool:
    """Add the worker's finished samples to COUNTED, and return whether a snapshot is due."""
    if lane.uncounted_samples == 0:
        return False
    before = atomic_add(words, COUNTED, lane.uncounted_samples)
    after = before + lane.uncounted_samples
    # If another worker has already reached the snapshot, these samples stay uncounted until the next stretch, in which
    # COUNTED begins at 0 again. So no evaluation point is skipped.
    if before < lane.due_samples:
        lane.counted_samples += lane.uncounted_samples
        lane.counted_updates += lane.uncounted_updates
        lane.uncounted_samples = 0
        lane.uncounted_updates = 0
    if after < lane.due_samples:
        return False
    store_release(words, STOP, 1)
    return True


@called
def _claim_chunk(lane: Any, words: np.ndarray, clock: np.ndarray) -> bool:
    """Take the next chunk of the queue, and return whether there was one."""
    ticket = atomic_add(words, lane.tickets, 1)
    if ticket >= lane.queue_length:
        lane.is_idle = 1
        # The queue's workers now starve until Python refills it. The first claim that fails counts all of them.
        starved = lane.queue_workers if ticket == lane.queue_length else 0
        if atomic_add(words, STARVED, starved) + starved > lane.spare_workers:  # fewer busy workers than cores remain
            store_release(words, STOP, 1)
        return False
    chunk = carray(cast_to_pointer(lane.queue), lane.queue_length, CHUNK)[ticket]
    lane.ticket = ticket
    lane.position = 0
    lane.indices = chunk.indices
    lane.length = chunk.length
    lane.samples = chunk.samples
    lane.updates = chunk.updates
    lane.learning_rate = chunk.learning_rate
    if lane.num_claim_times < lane.most_claim_times:
        open_words(lane.claim_times, lane.most_claim_times)[lane.num_claim_times] = read_clock_ns(clock)
        lane.num_claim_times += 1
    return True


@called
def _merge_if_due(lane: Any, clock: np.ndarray) -> bool:
    """Merge the worker's replica by the rules of `replicas.Merged`, and return whether it did."""
    if lane.unmerged_samples < lane.merge_every and not lane.must_merge:
        return False
    lock = carray(cast_to_pointer(lane.merge_lock), COORDINATES, np.int32)
    locking = GLOBAL_MUTEX if lane.spare_workers else GLOBAL_SPIN  # workers that share cores sleep, and do not spin
    ticket = locks.begin(locking, lock, clock)
    # Replicas may take turns to merge, by passing a token round a ring. If they do not, the address `lane.turn` is 0.
    turn = open_words(lane.turn, 1)  # holds the index of the replica that has the token
    has_token = lane.turn != 0 and turn[0] == lane.member
    may_merge = lane.turn == 0 or has_token or lane.must_merge != 0
    if may_merge and lane.parameter_bytes == 8:
        _merge(lane, np.float64)
    elif may_merge:
        _merge(lane, np.float32)
    if has_token:
        turn[0] = (lane.member + 1) % lane.members
    locks.end(locking, lock, ticket, lock[:0])  # a global lock needs no coordinates
    lane.must_merge = 0
    return may_merge


@called
def _merge(lane: Any, dtype: Any) -> None:
    model = carray(cast_to_pointer(lane.model), lane.num_parameters, dtype)
    known = carray(cast_to_pointer(lane.known), lane.num_parameters, dtype)
    common = carray(cast_to_pointer(lane.common), lane.num_parameters, dtype)
    merge_arrays(model, known, common, dtype(lane.share))


@called
def _wait_as_straggler(lane: Any, words: np.ndarray, clock: np.ndarray) -> None:
    """Make a straggler wait in proportion to its CPU time. If STOP interrupts the wait, the next stretch ends it."""
    lane.owed_ns += lane.lag * (read_clock_ns(clock, _CPU_TIME) - lane.paid_cpu_ns)
    until_ns = read_clock_ns(clock) + np.int64(lane.owed_ns)
    while lane.owed_ns > 0 and load_acquire(words, STOP) == 0:
        if lane.spare_workers:
            _sleep_us(NAP_US)
        lane.owed_ns = until_ns - read_clock_ns(clock)
    lane.paid_cpu_ns = read_clock_ns(clock, _CPU_TIME)
