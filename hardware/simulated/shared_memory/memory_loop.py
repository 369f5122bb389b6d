"""The inner loop of shared memory, in compiled code: the updates of all workers in the order of time, then rank.

An update is three events. At its *read* the slope is computed from the present weights, and the lines that the core
lacks are fetched. When reading and computing are paid for, the update begins to *write*: it loads some values to which
it will add, and requests the lines that others hold, for a few of them at a time if it adds atomically. When these have
arrived, it *stores*: its additions are applied to the loaded values. Reading and writing are the functions that real
kernels are made of (`harness.kernels.base`), so that one worker alone gets bit-identical weights. Under locks there is
one more event: the update *begins* when it has taken its lock, and releases it when it has stored.

The window between a load and its store is in memory_ledger.py. The costs of lines are in cache_lines.py, locks in
memory_locks.py, and the fields of `worker` and `costs` in memory_records.py.

A `Hot` is a model whose most used (*hot*) coordinates are replicated, so that only its *cold* ones are shared. `row`
lists all coordinates of a sample, and `touched` the shared ones.
"""

from typing import Any

import numpy as np
from numba import carray, njit, types
from numba.extending import overload

from hardware.simulated.shared_memory.cache_lines import (
    add_atomically_s,
    count_awaited_lines,
    read_lines_s,
    write_lines_s,
)
from hardware.simulated.shared_memory.memory_ledger import count_update, load, pick_open, put_back
from hardware.simulated.shared_memory.memory_locks import has_begun, has_ended, may_write
from hardware.simulated.shared_memory.memory_records import BEGIN, NOBODY, READ, STORE, WRITE
from harness.kernels.access import ATOMIC, PER_COORDINATE
from harness.kernels.functions import prefetch_sample, read, write
from harness.kernels.native import INLINE, borrowed, cast_to_pointer, inlined
from harness.kernels.numbers import Hot, Step

ATOMICS = 8  # coordinates that an update adds to between two events, since atomic operations follow each other


def _view_weights(worker: Any, example: Any) -> Any:
    """Return the model of a worker: an array of the type of `example`, or a Hot."""
    raise NotImplementedError  # numba compiles one of the two variants below, by the type of `example`


@overload(_view_weights, jit_options=INLINE)
def _compile_view_weights(worker, example):
    return _view_hot_weights if isinstance(example, types.NamedTuple) else _view_plain_weights


def _view_plain_weights(worker, example):
    address: Any = cast_to_pointer(worker.weights)
    return carray(address, (worker.num_weights,), example.dtype)


def _view_hot_weights(worker, example):
    return Hot(worker.weights, worker.hot, example.slots, example.number, example.prefix)


def _select_shared(example: Any, row: Any, slots: Any, block: Any, buffer: Any) -> Any:
    """Return a row's coordinates that lie in the shared model: all except the hot ones of a Hot, in `buffer`."""
    raise NotImplementedError  # numba compiles one of the two variants below, by the type of `example`


@overload(_select_shared, jit_options=INLINE)
def _compile_select_shared(example, row, slots, block, buffer):
    return _select_cold if isinstance(example, types.NamedTuple) else _select_all


def _select_all(example, row, slots, block, buffer):
    return row


def _select_cold(example, row, slots, block, buffer):
    count = 0
    for j in row:
        buffer[count] = j
        count += slots[np.uint64(np.uint32(j)) * block] < 0  # a block is hot or cold as a whole
    return buffer[:count]


@njit(nogil=True)
def _find_earliest(workers):
    first = 0
    for rank in range(1, len(workers)):
        if workers[rank].next_s < workers[first].next_s:
            first = rank
    return first


@inlined
def _get_crowding(workers, worker, costs):
    """Return the factor by which a worker computes longer while its sibling uses the core, too."""
    if worker.sibling == NOBODY or workers[worker.sibling].since_s < np.inf:
        return 1.0
    return costs.crowding


@inlined
def _add_s(worker, lines, touched, atomic, costs):
    """Make a core the only holder of the lines it adds to, all or the next few; return the stall in seconds."""
    block = costs.block
    shift = costs.line_shift
    now_s = worker.next_s
    if not atomic:
        return write_lines_s(lines, worker.first_line, worker.core, touched, block, shift, now_s)
    part = touched[worker.taken : worker.taken + ATOMICS]
    worker.taken += len(part)
    stall_s = add_atomically_s(lines, worker.first_line, worker.core, part, block, shift, now_s)
    return stall_s + costs.atomic_s * len(part) * block


@inlined
def _read_sample(workers, worker, samples, row, touched, lines, kernel, weights, step, ledger, costs):
    """Compute the slope of a worker's sample from the present weights, and pay for the row, the lines and computing."""
    stall_s = read_lines_s(lines, worker.first_line, worker.core, touched, len(row), costs, worker.next_s)
    crowding = _get_crowding(workers, worker, costs)
    row_s = crowding * (worker.row_s + worker.row_nonzero_s * len(row))
    worker.slope = read(kernel, weights, samples[worker.position], step)
    worker.seen = ledger.versions[worker.model]
    worker.event = WRITE
    prefetch_sample(kernel, weights, samples[min(worker.position + 1, worker.count - 1)])
    forgets = lines.cached.shape[1] > 0  # in a finite cache, rows and the model's lines compete, as in calibration
    stall_s = stall_s + row_s if forgets else max(stall_s, row_s)  # a prefetched row arrives during the stall
    compute_s = crowding * costs.sample_s
    compute_nonzero_s = crowding * costs.nonzero_s
    worker.next_s += worker.pace * (stall_s + compute_s + compute_nonzero_s * len(row) + costs.delay_s)


@inlined
def _begin_write(worker, row, touched, lines, values, additions, weights, locks, ledger, costs):
    """Take the locks and the lines that a worker writes, and load their values; return whether it can store at once."""
    locks_s = may_write(worker, lines, row, locks, costs)
    if locks_s < 0.0:  # it has to wait for a lock
        return False
    atomic = locks.locking == ATOMIC
    begin_s = worker.next_s
    if not atomic:
        awaited = count_awaited_lines(lines, worker.first_line, worker.core, touched, costs.block, costs.line_shift)
        worker.turns = max(1, awaited)
    own_s = _add_s(worker, lines, touched, atomic, costs)
    worker.next_s += worker.pace * (locks_s + own_s)
    if atomic and worker.taken < len(touched):
        return False
    worker.event, worker.loaded = STORE, ledger.versions[worker.model]
    if worker.next_s > begin_s and not atomic:
        opened = pick_open(worker, touched)
        load(values, additions, weights, ledger.written, worker.first_coordinate, opened, costs.block)
    return worker.next_s == begin_s


@njit(nogil=True, cache=True)
def advance(now_s, until_s, workers, samples, lines, kernel, like, slots, quantum, loaded, locks, ledger, costs):  # noqa: C901 - the compiled event loop
    """Process the workers' events at `now_s` and before `until_s`, until the first chunk ends.

    Args:
        workers: WORKER records, shape (ranks,).
        samples: the chunk of each worker, shape (ranks, capacity).
        lines: the Lines of all models.
        kernel: what `Kernel.native` returns.
        like: an array or a Hot, which only tells numba the type of the models.
        slots: the slots of a Hot: coordinates whose parameters have a slot >= 0 are on no shared line; else empty.
        quantum: the quantum of an int8 model.

    Returns:
        the rank whose chunk ended, or NOBODY.
    """
    workers, samples, lines, kernel, like, slots, loaded, locks, ledger = borrowed(
        (workers, samples, lines, kernel, like, slots, loaded, locks, ledger)
    )
    atomic = locks.locking == ATOMIC
    locked = locks.locking > ATOMIC
    while True:
        rank = _find_earliest(workers)
        worker = workers[rank]
        if worker.next_s == np.inf or (worker.next_s > now_s and worker.next_s >= until_s):
            return NOBODY
        if worker.event == BEGIN:
            if locked and locks.locking != PER_COORDINATE:
                if has_begun(workers, rank, lines, locks, costs):
                    worker.event = READ
                continue
            worker.event = READ
        sample = samples[rank, worker.position]
        row = kernel.indices[kernel.indptr[sample] : kernel.indptr[sample + 1]]
        touched = _select_shared(like, row, slots, costs.block, loaded.touched[rank])
        shared = _view_weights(worker, like)
        step = Step(worker.learning_rate, False, quantum, worker.scratch)
        if worker.event == READ:
            _read_sample(workers, worker, samples[rank], row, touched, lines, kernel, shared, step, ledger, costs)
            continue
        values = loaded.values[rank]
        additions = loaded.additions[rank]
        weights = carray(cast_to_pointer(worker.weights), (worker.num_weights,), loaded.values.dtype)
        if worker.event == WRITE and not _begin_write(
            worker, row, touched, lines, values, additions, weights, locks, ledger, costs
        ):
            continue
        if worker.loaded < ledger.versions[worker.model] and not atomic:  # others have stored since its load
            opened = pick_open(worker, touched)
            ledger.tally[0].lost += put_back(
                values, additions, weights, ledger.written, worker.first_coordinate, opened, costs.block, worker.loaded
            )
        write(kernel, shared, sample, worker.slope, step, worker.salt + np.uint64(worker.position))
        count_update(ledger, worker, touched)
        if locked:
            has_ended(workers, rank, row, lines, locks, costs, ledger.tally[0].updates)
        worker.event, worker.position, worker.taken = BEGIN, worker.position + 1, 0
        if worker.position == worker.count:
            worker.finish_s, worker.next_s = worker.next_s, np.inf
            return rank


advance_uncached = njit(nogil=True)(advance.py_func)  # for kernels whose files `harness.kernels` does not know
