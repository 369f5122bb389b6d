"""The memory through which Python and the compiled code of real threads talk; `stretch.py` is that code.

Each worker has a *lane*, a record that only it writes while it trains. All workers share one array of int64 *words*.
Arrays are given by their addresses, so that one compiled function serves every kind of kernel and model.
A *stretch* is the time for which all workers train without returning to Python. A *chunk* is a list of sample indices.
"""

import numpy as np
from numba import carray

from harness.kernels.native import LINE_BYTES, cast_to_pointer, inlined

APART_BYTES = 2 * LINE_BYTES  # processors fetch cache lines in pairs
APART = APART_BYTES // 8  # the same distance in words

# The positions in the words. While workers train they only read STOP, so each core keeps a copy of its cache line.
STOP = 0  # whether the stretch is to end
START_NS = APART  # the time at which it began, or 0
ENTERED = 2 * APART  # the number of workers that have called their kernel
AWAKE = ENTERED + 1  # the number of workers that are ready to start
LEFT = ENTERED + 2  # the number of workers that have stopped training
STARVED = ENTERED + 3  # the number of workers whose queue needs more chunks
COUNTED = 3 * APART  # the samples that have reached the evaluated model in this stretch
# A worker claims a chunk by increasing its queue's counter. The old value, its *ticket*, is the chunk's index.
TICKETS = COUNTED + 1  # the first queue's counter, in COUNTED's cache line; those of others follow, `APART` apart

# The results of `stretch.advance`.
FAILED = 0  # a C function of numba prints its exception, and returns 0
HAS_WORK = 1
IS_OVER = 2

# A `contract.kernel_job.Chunk`: the address and length of its indices, and how many samples and updates they count as.
CHUNK = np.dtype([("indices", "i8"), ("length", "i8"), ("samples", "i8"), ("updates", "i8"), ("learning_rate", "f8")])

_FIELDS = [
    ("advance", "i8"),  # the address of `stretch.advance`
    ("words", "i8"),  # the address of the shared words
    ("num_workers", "i8"),
    ("spare_workers", "i8"),  # how many more workers there are than cores
    ("pipe_in", "i8"),  # the file descriptor to which a worker writes to wake the others
    ("pipe_out", "i8"),  # the other end of that pipe: workers sleep by reading from it
    ("due_samples", "i8"),  # the value of COUNTED at which a snapshot is due
    # The queue from which the worker claims chunks.
    ("queue", "i8"),  # the address of an array of CHUNK
    ("queue_length", "i8"),
    ("queue_workers", "i8"),  # the number of workers that need a refill once it is empty; 0 if no chunks follow
    ("tickets", "i8"),  # the position of the queue's counter in the words
    # The worker's current chunk.
    *CHUNK.descr,
    ("ticket", "i8"),  # its place in the queue; -1 if it was claimed in an earlier stretch
    ("position", "i8"),  # the number of its indices that are done
    ("visits", "i8"),  # the number of indices that are done, of all chunks
    # A finished chunk's samples are unmerged until the replica is merged, then uncounted until they go into COUNTED.
    ("unmerged_samples", "i8"),
    ("unmerged_updates", "i8"),
    ("uncounted_samples", "i8"),
    ("uncounted_updates", "i8"),
    ("counted_samples", "i8"),
    ("counted_updates", "i8"),
    # The worker's replica, as in `contract.kernel_job.Merge`; all 0 if it has none.
    ("model", "i8"),  # the address of the replica
    ("known", "i8"),  # the address of a copy of the common model as it was after the last merge
    ("common", "i8"),  # the address of the common model
    ("num_parameters", "i8"),
    ("parameter_bytes", "i8"),
    ("share", "f8"),  # the fraction of the replica's changes that the common model takes
    ("merge_every", "i8"),  # the samples between two merges
    ("must_merge", "i8"),  # whether to merge once at the start, even if that is not due
    ("merge_lock", "i8"),  # the address of the lock around merges, from `access.lock_words`; never 0
    ("turn", "i8"),  # the address of the index of the replica that may merge next; 0 if all may merge
    ("member", "i8"),  # the index of the worker's replica, below `members`
    ("members", "i8"),
    # A straggler, which is a worker that is slowed down on purpose, waits for `lag` times its CPU time.
    ("lag", "f8"),
    ("owed_ns", "f8"),  # the time that it has yet to wait
    ("paid_cpu_ns", "i8"),  # its CPU time at the end of its last wait
    # The times of the stretch.
    ("begin_ns", "i8"),
    ("end_ns", "i8"),  # 0 if the stretch was over before the worker could do anything
    ("is_idle", "i8"),  # whether the worker ended for lack of chunks
    ("claim_times", "i8"),  # the address of an array of the times at which it claims chunks, for the timeline
    ("num_claim_times", "i8"),
    ("most_claim_times", "i8"),  # the capacity of that array
]
LANE = np.dtype([*_FIELDS, ("padding", "i8", (APART,))])  # the padding keeps two lanes out of one pair of cache lines


@inlined
def open_lane(address: int) -> np.void:
    """Return the lane at an address."""
    return carray(cast_to_pointer(address), 1, LANE)[0]


@inlined
def open_words(address: int, length: int) -> np.ndarray:
    """Return the int64 array at an address. NUMBA_BOUNDSCHECK=1 checks indices against its length."""
    return carray(cast_to_pointer(address), length, np.int64)
