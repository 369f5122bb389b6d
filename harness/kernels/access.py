"""How several workers update one model: lock-free, atomically, or under locks.

    none            Hogwild! (Niu, Recht, Re, Wright, NIPS 2011, Algorithm 1): no locks, so updates may be lost
    atomic          every addition to a coordinate is atomic: nothing is lost
    global_spin     one lock around the whole update; workers spin for it (they yield their core after a while)
    global_mutex    the same with a mutex of the C library; workers sleep
    per_coordinate  a spin lock per coordinate, held around the writes of an update: the paper's AIG (section 7)
    round_robin     gradients are computed in parallel, and written in the order in which they began: the paper's RR

Locks are 32-bit words in memory that all workers share. Compiled code cannot release a lock and then pass an error on,
so the Python code that gets the error calls `abandon_locks`.
"""

import ctypes
from dataclasses import dataclass, field
from typing import Literal, get_args

import torch

NONE, ATOMIC, GLOBAL_SPIN, GLOBAL_MUTEX, PER_COORDINATE, ROUND_ROBIN = range(6)
Locking = Literal["none", "atomic", "global_spin", "global_mutex", "per_coordinate", "round_robin"]
LOCKING: tuple[str, ...] = get_args(Locking)

# The offsets of the locks in the array of `lock_words`. Each is on a cache line of its own.
SPIN = 0  # the lock of global_spin
TICKET = 16  # for round_robin: the number that the next gradient to begin gets
SERVING = 32  # for round_robin: the number of the gradient whose turn it is to be written
MUTEX = 48  # the `pthread_mutex_t` of global_mutex
COORDINATES = 64  # the first of the locks of per_coordinate
ABANDONED = SPIN + 1  # whether a worker has failed; waiting workers poll it, and nobody writes it before
_PROCESS_SHARED = 1  # PTHREAD_PROCESS_SHARED
_CHECKS_OWNER = 2  # PTHREAD_MUTEX_ERRORCHECK on Linux, and RECURSIVE on macOS: only the owner can unlock either
_libc = ctypes.CDLL(None)


@dataclass(frozen=True)
class Access:
    """How a worker's updates reach the model.

    Args:
        locking: one of `LOCKING`.
        words: from `lock_words`, shared by all workers; empty without locks.
        quantum: the value of one step of an int8 model; 0 for other models.
        delay_s: seconds by which every gradient is artificially delayed, as in section 7 of the paper.
    """

    locking: str = "none"
    words: torch.Tensor = field(default_factory=lambda: torch.empty(0, dtype=torch.int32), compare=False)
    quantum: float = 0.0
    delay_s: float = 0.0

    def agrees(self, other: Access) -> bool:
        """Return whether both are equal and use the same locks."""
        return self == other and self.words.data_ptr() == other.words.data_ptr()

    @property
    def code(self) -> int:
        """The number of the locking, for compiled code."""
        return LOCKING.index(self.locking)


def lock_words(locking: str, num_coordinates: int) -> torch.Tensor:
    """Return open locks, int32, shape (words,), to be shared by all workers."""
    if locking in ("none", "atomic"):
        return torch.empty(0, dtype=torch.int32)
    return torch.zeros(COORDINATES + (num_coordinates if locking == "per_coordinate" else 0), dtype=torch.int32)


def open_mutex(words: torch.Tensor) -> None:
    """Initialise the mutex so that processes can share it. Call this before any worker uses it."""
    attributes = ctypes.create_string_buffer(64)  # room for a `pthread_mutexattr_t`
    _libc.pthread_mutexattr_init(attributes)
    _libc.pthread_mutexattr_setpshared(attributes, _PROCESS_SHARED)
    _libc.pthread_mutexattr_settype(attributes, _CHECKS_OWNER)
    _libc.pthread_mutex_init(ctypes.c_void_p(words.data_ptr() + 4 * MUTEX), attributes)


def abandon_locks(words: torch.Tensor) -> None:
    """Let no worker wait for these locks any more, since the calling thread has failed and may hold some of them."""
    if words.numel():
        words.numpy()[ABANDONED] = 1
        _libc.pthread_mutex_unlock(ctypes.c_void_p(words.data_ptr() + 4 * MUTEX))
