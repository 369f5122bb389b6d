"""The cost of memory that several cores share.

In the folder shared_memory, cache_lines.py has the cost of cache lines that several cores write, memory_locks.py the
cost of locks, and memory_loop.py the order in which updates read and write. Neither the interconnect nor the memory of
a socket is ever congested.

The data rows of native kernels come from memory. The cost of a kernel (hardware.compute) includes rows on the core's
own socket; every byte from another socket takes 1 / remote - 1 / local bandwidth longer. Rows that are visited in the
order of storage arrive sooner: a nonzero then costs `sequential_rows` times as much. Rows that the core's own cache
still holds cost as little (row_caches.py). Rows in the cache that the socket's cores share save a part of the wait for
memory, by the ratio of the latencies.

Tensors without an explicit node lie where `memory_policy` says: page by page on all sockets (interleave), on one
(bind:<socket>), or on the socket of rank 0, which touches them first.

Rank r has a core of its own, on socket r mod sockets ("spread") or r div cores_per_socket ("fill"); or ranks 2c and 2c
+ 1 have the two hardware threads of core c ("siblings"). These share its caches, so that no line travels between them,
and its execution units, so that both compute 2 / `siblings_throughput` times as long. Both count as busy from the
beginning to the end, except while one waits for a lock of a kernel.

A socket may consist of core complexes, as AMD's do. Each complex then has a shared cache of its own, lines travel
faster inside it, and the ranks of a socket fill one complex after the other.
"""

from dataclasses import dataclass
from typing import Annotated, Literal

import numpy as np

from hardware.base import PinPolicy, check_memory_policy
from harness.errors import require
from harness.rules import Component, Count, Fraction, Natural, NonNegative, Positive, Within, optional

MAX_WORKERS = 1024  # the costs of a cache line are tabulated for all pairs of cores
THREADS = 2  # the most hardware threads of a core
PAGE_BYTES = 4096

AtOnce = Annotated[float, Within(1)]  # a mean number of concurrent misses, so it need not be an integer


@dataclass(frozen=True)
class SharedMemory(Component):
    """A machine of sockets with coherent caches.

    Args:
        line_bytes: size of a cache line.
        cache_bytes: size of a core's own cache.
        same_socket_s: time to fetch a line from the cache of another core of the socket.
        cross_socket_s: time to fetch a line from a cache of another socket.
        shared_cache_s: time to fetch a line from the socket's shared cache, after it left its writer's own cache.
        local_memory_s: time to fetch a line from the memory of the core's own socket.
        remote_memory_s: time to fetch a line from the memory of another socket.
        outstanding_misses: cache misses that a core can have in flight.
        outstanding_clashes: misses in flight for lines that other cores took between an update's read and its write.
        outstanding_atomics: atomic operations that a core can have in flight.
        migrates: whether a read of a line that another core wrote also gives the right to write it.
        atomic_s: time of an atomic operation on a line in the core's own cache.
        lock_s: extra time of an update under an uncontended lock.
        spin_s: time for which a worker polls a spin lock without pause.
        yield_s: time between its polls after that, when it yields its core to others.
        wake_s: time to wake a thread that sleeps on a mutex.
        sleep_s: time from the wake-up until the woken thread runs.
        doze_s: time from finding a mutex held until the thread sleeps.
        futex_s: time of a system call for a mutex on which no thread sleeps: to release it, and to try again.
        pin_policy: spread (ranks round robin over the sockets), fill (all cores of one socket before the next's) or
            siblings (both hardware threads of one core before the next core).
        memory_policy: where tensors lie without an explicit node: first_touch, interleave or bind:<socket>.
        local_bytes_per_s: one core's bandwidth from the memory of its own socket.
        remote_bytes_per_s: one core's bandwidth from the memory of another socket.
        sequential_rows: cost of a nonzero if rows are visited in storage order, relative to random order.
        shared_cache_bytes: size of the cache that the cores of a socket, or of a complex, share; 0 if unknown.
        threads_per_core: hardware threads of a core.
        siblings_throughput: throughput of a core with two busy hardware threads, relative to one.
        oversubscribe: whether ranks beyond the cores begin again with the first core, instead of being refused.
        cores_per_complex: the cores that share a cache; None if all cores of a socket do.
        same_complex_s: time to fetch a line from the cache of another core of the complex; None for `same_socket_s`.
    """

    sockets: Count
    cores_per_socket: Count
    line_bytes: int
    cache_bytes: int
    same_socket_s: NonNegative
    cross_socket_s: NonNegative
    shared_cache_s: NonNegative
    local_memory_s: NonNegative
    remote_memory_s: NonNegative
    outstanding_misses: AtOnce
    outstanding_clashes: AtOnce
    outstanding_atomics: AtOnce
    migrates: bool
    atomic_s: NonNegative
    lock_s: NonNegative
    spin_s: NonNegative
    yield_s: NonNegative
    wake_s: NonNegative
    sleep_s: NonNegative
    doze_s: NonNegative
    futex_s: NonNegative
    pin_policy: PinPolicy
    memory_policy: str
    local_bytes_per_s: Positive
    remote_bytes_per_s: Positive
    sequential_rows: Fraction
    shared_cache_bytes: Natural = 0
    threads_per_core: Literal[1, 2] = 1
    siblings_throughput: Annotated[float, Within(0, THREADS, "(]")] = 1.0
    oversubscribe: bool = False
    cores_per_complex: Count | None = optional(None)
    same_complex_s: NonNegative | None = optional(None)

    def __post_init__(self) -> None:
        super().__post_init__()
        line = self.line_bytes
        require(line >= 8 and line & (line - 1) == 0, "hardware.memory.line_bytes", "must be a power of two >= 8", line)
        rule = f"must be >= hardware.memory.line_bytes={line}"
        require(self.cache_bytes >= line, "hardware.memory.cache_bytes", rule, self.cache_bytes)
        check_memory_policy("hardware.memory.memory_policy", self.memory_policy, range(self.sockets), "socket")
        rule = f"must be >= hardware.memory.local_memory_s={self.local_memory_s:g}"
        remote_s = self.remote_memory_s
        require(remote_s >= self.local_memory_s, "hardware.memory.remote_memory_s", rule, remote_s)
        local = self.local_bytes_per_s
        remote = self.remote_bytes_per_s
        rule = f"must be <= hardware.memory.local_bytes_per_s={local:g}"
        require(remote <= local, "hardware.memory.remote_bytes_per_s", rule, remote)
        rule = "must be spread or fill where hardware.memory.threads_per_core=1"
        require(self.threads_per_core > 1 or not self.pairs, "hardware.memory.pin_policy", rule, self.pin_policy)
        is_used = self.same_complex_s is None or self.cores_per_complex is not None
        rule = "must be null where hardware.memory.cores_per_complex is"
        require(is_used, "hardware.memory.same_complex_s", rule, self.same_complex_s)

    @property
    def pairs(self) -> bool:
        """Whether ranks use both hardware threads of a core before the next core."""
        return self.pin_policy == "siblings"

    @property
    def places(self) -> int:
        """The number of cores, or of hardware threads if ranks use both threads of a core."""
        return self.sockets * self.cores_per_socket * (self.threads_per_core if self.pairs else 1)

    def check(self, num_workers: int) -> None:
        """Raise a `UserError` if there are more workers than the machine has cores or hardware threads."""
        nouns = "cores"
        factors = f"sockets={self.sockets} x cores_per_socket={self.cores_per_socket}"
        if self.pairs:
            nouns = "hardware threads"
            factors = f"{factors} x threads_per_core={self.threads_per_core}"
        rule = f"must be <= {self.places}, the {nouns} of hardware.memory ({factors})"
        require(num_workers <= self.places or self.oversubscribe, "hardware.num_workers", rule, num_workers)
        rule = f"must be <= {MAX_WORKERS} with hardware.memory, which has a latency for each pair of cores"
        require(min(num_workers, self.places) <= MAX_WORKERS, "hardware.num_workers", rule, num_workers)

    def core(self, rank: int) -> int:
        """Return the index of a rank's core among the cores in use."""
        return rank % self.places // (THREADS if self.pairs else 1)

    def sibling(self, rank: int, num_ranks: int) -> int | None:
        """Return the rank on the other hardware thread of a rank's core, or None."""
        return rank ^ 1 if self.pairs and rank ^ 1 < num_ranks else None

    def crowding(self, rank: int, num_ranks: int) -> float:
        """Return the factor by which a rank's computing takes longer because it shares its core."""
        return 1.0 if self.sibling(rank, num_ranks) is None else THREADS / self.siblings_throughput

    def ranks_at(self, rank: int, num_ranks: int) -> int:
        """Return how many ranks run on this rank's core or hardware thread."""
        return len(range(rank % self.places, num_ranks, self.places))

    def oversubscription(self, rank: int, num_workers: int) -> float:
        """Return the factor by which a rank computes longer because there are more workers than cores.

        Ranks from `num_workers` on are servers. They mostly wait, so they neither slow a worker nor are slowed.
        """
        together = self.ranks_at(rank, num_workers)
        if rank >= num_workers or together == 1:
            return 1.0
        return together / (self.siblings_throughput if self.threads_per_core > 1 and not self.pairs else 1.0)

    def socket(self, rank: int) -> int:
        """Return the socket of a rank's core."""
        core = self.core(rank)
        return core % self.sockets if self.pin_policy == "spread" else core // self.cores_per_socket

    def find_complex(self, rank: int) -> tuple[int, int]:
        """Return the socket of a rank's core, and the number of its complex in that socket."""
        core = self.core(rank)
        in_socket = core // self.sockets if self.pin_policy == "spread" else core % self.cores_per_socket
        return self.socket(rank), in_socket // (self.cores_per_complex or self.cores_per_socket)

    def num_sockets(self, num_ranks: int) -> int:
        """Return the number of sockets that hold at least one rank. These are always the first sockets."""
        return 1 + max(self.socket(rank) for rank in range(num_ranks))

    def fetch_s(self, reader: int, owner: int) -> float:
        """Return the seconds to read a line that rank `owner` wrote last."""
        if self.core(reader) == self.core(owner):
            return 0.0
        if self.same_complex_s is not None and self.find_complex(reader) == self.find_complex(owner):
            return self.same_complex_s
        return self.same_socket_s if self.socket(reader) == self.socket(owner) else self.cross_socket_s

    def load_s(self, reader: int, home: int) -> float:
        """Return the seconds to read a line that no rank has written, from the memory of socket `home`."""
        return self.local_memory_s if self.socket(reader) == home else self.remote_memory_s

    def forgotten_s(self, reader: int, owner: int) -> float:
        """Return the seconds to read a cache line that rank `owner` wrote last and has since evicted."""
        is_near = self.find_complex(reader) == self.find_complex(owner)
        return self.shared_cache_s if is_near else self.fetch_s(reader, owner)

    @property
    def shared_cache_saves(self) -> float:
        """The fraction of a random row's memory latency that a hit in the shared cache saves."""
        return max(0.0, 1.0 - self.shared_cache_s / self.local_memory_s) if self.local_memory_s else 0.0

    @property
    def home(self) -> int | None:
        """The socket whose memory holds tensors without an explicit node; None if they are interleaved."""
        if self.memory_policy == "interleave":
            return None
        return int(self.memory_policy.partition(":")[2] or self.socket(0))

    def homes(self, num_lines: int, node: int | None) -> np.ndarray:
        """Return the socket of each line of a tensor that begins on a page, shape (num_lines,).

        Args:
            node: the socket whose memory holds the tensor; None for the default placement.
        """
        home = self.home if node is None else node
        if home is not None:
            return np.full(num_lines, home)
        return np.arange(num_lines) * self.line_bytes // PAGE_BYTES % self.sockets

    def remote_s_per_byte(self, rank: int, node: int | None) -> float:
        """Return the extra seconds per byte of a row, compared with the memory of the rank's own socket.

        Args:
            node: the socket whose memory holds the rows; None for the default placement.
        """
        home = self.home if node is None else node
        socket = self.socket(rank)
        remote_share = (self.sockets - 1) / self.sockets if home is None else float(home != socket)
        return remote_share * (1 / self.remote_bytes_per_s - 1 / self.local_bytes_per_s)
