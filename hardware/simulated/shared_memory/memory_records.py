"""The state of each worker in the inner loop of shared memory (memory_loop.py), and the costs that apply."""

from typing import NamedTuple

import numpy as np

NOBODY = -1

BEGIN, READ, WRITE, STORE = range(4)  # the kinds of a worker's next event; memory_loop.py describes them

WORKER = np.dtype(  # one record for each worker; its chunk is the samples that it has passed to `SharedModels.run`
    [
        ("next_s", np.float64),  # virtual time of its next event, inf without a chunk or while it waits for a lock
        ("finish_s", np.float64),  # when its last chunk ended
        ("since_s", np.float64),  # when it began to wait for a lock, inf if it does not wait
        ("looked_s", np.float64),  # when it last found the lock held
        ("waited_s", np.float64),  # seconds for which it has waited for locks in its chunk
        ("learning_rate", np.float64),
        ("pace", np.float64),  # virtual seconds that a second's work takes
        ("slope", np.float64),  # the result of the kernel's `read`, from which its `write` makes the additions
        ("scratch", np.int64),  # address of a buffer for any other numbers that `read` passes on to `write`
        ("salt", np.uint64),  # seed of the random numbers of its chunk
        ("seen", np.int64),  # the number of its model's updates when it read
        ("loaded", np.int64),  # the number of its model's updates when it began to write
        ("turns", np.int64),  # the number of lines for which its write waits, at least 1
        ("ticket", np.int64),  # ticket of its update in a round robin
        ("taken", np.int64),  # locks of coordinates that its update holds, or atomic additions it has begun
        ("weights", np.int64),  # address of its model
        ("num_weights", np.int64),
        ("hot", np.int64),  # address of its replica of the hottest coordinates
        ("model", np.int64),  # index of its model in `UpdateLedger.versions`
        ("first_line", np.uint64),  # index of its model's first cache line in `Lines`
        ("first_coordinate", np.uint64),  # index of its model's first coordinate in `UpdateLedger.written`
        ("position", np.int64),  # index of its sample in its chunk
        ("count", np.int64),  # number of samples in its chunk
        ("row_s", np.float64),  # extra seconds to fetch a sample's row from its memory node
        ("row_nonzero_s", np.float64),  # the extra seconds for each nonzero of that row
        ("event", np.int64),  # the kind of its next event
        ("core", np.int64),  # the core on which it runs
        ("sibling", np.int64),  # the worker on the other hardware thread of that core, or NOBODY
    ],
    align=True,
)


class UpdateCosts(NamedTuple):
    """The seconds of each part of an update, and the sizes that determine these times."""

    sample_s: float  # seconds of computing per sample
    nonzero_s: float  # seconds per coordinate if the row is in the cache
    delay_s: float  # the artificial delay of every gradient
    atomic_s: float  # an atomic operation on a line in the core's own cache
    wake_s: float  # waking a thread that sleeps on a mutex
    sleep_s: float  # from that wake-up until the thread runs
    doze_s: float  # from finding a mutex held until the thread sleeps
    futex_s: float  # a system call for a mutex on which no thread sleeps
    lock_s: float  # the extra time of an update under an uncontended lock
    spin_s: float  # how long a worker polls a spin lock without pause
    yield_s: float  # the time between its polls after that
    line_shift: np.uint64  # log2 of the parameters in a line
    block: np.uint64  # parameters in a coordinate
    row_lines: tuple[float, float]  # the cache lines that a row takes: per row, and per nonzero
    crowding: float  # factor of a worker's computing time while its sibling computes, too
