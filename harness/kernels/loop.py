"""The loop that runs a chunk of samples for real, compiled for each kind of kernel and model."""

from typing import Any

import numpy as np
from numba import carray, njit
from numba.extending import register_jitable

from harness.kernels.functions import prefetch_data, prefetch_sample, read, write
from harness.kernels.lanes import FAILED, IS_OVER, STOP, open_lane, open_words
from harness.kernels.locks import WAITED_NS, before_write, begin, end, read_clock_ns
from harness.kernels.native import INLINE, borrowed, call_address, cast_to_pointer, load_acquire
from harness.kernels.numbers import Step

AHEAD = 4  # a row is prefetched this many samples before its use
FURTHER_AHEAD = 12  # that prefetch reads where the row begins, which is prefetched this many samples before the use


@njit(nogil=True, cache=True)
def run(
    kernel: Any,
    weights: Any,
    samples: np.ndarray,
    step: Step,
    salt: int,
    locking: int,
    words: np.ndarray | None,
    delay_s: float,
    lane_address: int = 0,
) -> float:
    """Apply one update per sample, in order, and return the seconds of waiting for locks.

    Args:
        kernel: the result of `Kernel.native`.
        weights: an array, or a `Hot`.
        locking: the code of the locking (harness.kernels.access).
        words: locks, shared by all workers; None without locks and delays, whose code is then not compiled.
        delay_s: seconds by which each gradient is delayed.
        lane_address: 0, or the worker's record (`lanes.py`), through which it gets further chunks until all stop.
    """
    kernel = borrowed(kernel)  # the same arrays without numba's reference counting, which is slow
    clock_memory = np.zeros(WAITED_NS + 1, np.int64)  # sums the time waited for locks; locks.py describes its elements
    clock = borrowed(clock_memory)  # valid only while `clock_memory` is alive
    samples = borrowed(samples)
    salt = np.uint64(salt)  # selects the random numbers of an update
    lane = open_lane(lane_address)  # without an address, neither `lane` nor `flags` is read
    flags = open_words(lane.words if lane_address else 0, STOP + 1)  # any worker may set flags[STOP] to stop all
    while True:  # one chunk in each turn; without a lane, `samples` is the only chunk
        last = len(samples) - 1
        visit = 0
        while visit <= last and not (lane_address and load_acquire(flags, STOP)):
            prefetch_data(kernel, samples[min(visit + FURTHER_AHEAD, last)])
            ahead = samples[min(visit + AHEAD, last)]
            sample = samples[visit]
            if words is None:  # no locks and no delay
                slope = read(kernel, weights, sample, step)
                # prefetch here, since the processor has to wait for the slope anyway
                prefetch_sample(kernel, weights, ahead)
                write(kernel, weights, sample, slope, step, salt)
            else:
                prefetch_sample(kernel, weights, ahead)
                _update(kernel, weights, sample, step, salt, locking, words, delay_s, clock)
            visit += 1
            salt += np.uint64(1)
        if not lane_address:
            break
        lane.position += visit
        lane.visits += visit
        status = call_address(lane.advance, lane_address, clock.ctypes.data)  # `stretch.advance` finds further work
        if status == FAILED:
            raise RuntimeError("the compiled code between two chunks has failed, and has printed its error")
        if status == IS_OVER:
            break
        # `advance` has left the address and the length of the next chunk in the lane. Its first indices may be done.
        samples = carray(cast_to_pointer(lane.indices), lane.length, samples.dtype)[lane.position :]
        step = Step(lane.learning_rate, step.atomic, step.quantum, step.scratch)
    return 1e-9 * clock_memory[WAITED_NS]


run_uncached = njit(nogil=True)(run.py_func)  # for users' kernels, see `Kernel.is_cached`


@register_jitable(**INLINE)
def _update(kernel, weights, sample, step, salt, locking, words, delay_s, clock):
    """Apply one update under locks, or with a delayed gradient."""
    touched = kernel.indices[kernel.indptr[sample] : kernel.indptr[sample + 1]]
    ticket = begin(locking, words, clock)
    slope = read(kernel, weights, sample, step)
    if delay_s > 0.0:
        _busy_wait(delay_s, clock)
    before_write(locking, words, ticket, touched, clock)
    write(kernel, weights, sample, slope, step, salt)
    end(locking, words, ticket, touched)


@njit(nogil=True)
def _busy_wait(delay_s: float, clock: np.ndarray) -> None:
    until_ns = read_clock_ns(clock) + 1e9 * delay_s
    while read_clock_ns(clock) < until_ns:
        pass
