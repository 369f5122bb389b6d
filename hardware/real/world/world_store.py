"""The TCPStore through which the ranks of a world communicate outside of `torch.distributed`.

If torchrun started the ranks, the store is torchrun's own; otherwise rank 0 opens one. Counters, locks, barriers and
messages go through it. Each takes a round trip over the network, but an algorithm's collectives do not use the store.

The store has no authentication, so its values are data (`harness.core.serialization.codec`), and never pickles.
"""

import os
import socket
import threading
import time
from contextlib import suppress
from datetime import timedelta
from functools import cache
from itertools import takewhile
from typing import Any

import torch.distributed as dist

from hardware.real.workers.messages import Message
from hardware.real.world.card import Card
from hardware.real.world.job import WorldJob
from hardware.real.world.starts import agreed_start
from hardware.real.world.world import LOOPBACK, World
from harness.core.contract.observation import MeasuredNote, SentNote
from harness.core.measuring.measures import Conclusion
from harness.core.measuring.tally import Tally
from harness.core.serialization.codec import Decoder, NoData, encode
from harness.errors import TwinclockError, WorkerFailed

CHUNK_BYTES = 4 * 2**20  # the store accepts values of up to 8 MiB
JOIN_S = 600.0  # seconds to wait for rank 0 to open the store, which it does before it prepares the run
KNOCK_S = 0.05  # seconds between two attempts to reach the store
FOREVER_S = 1e6  # torch needs a limit for each wait, so a wait without one begins again after this time
UPDATE_BITS = 30  # one counter holds updates in its low bits and samples above them, so that one `add` counts both
FULL_UPDATES = 2**28  # the common counter is full at this many updates, a quarter of what its low bits hold
FULL_SAMPLES = 2**31  # or at this many samples; further updates and samples then have a counter each
FIRST_WAIT_S, LONGEST_WAIT_S = 2e-4, 2e-2  # seconds between two attempts to take a lock

MESSAGES = Decoder(Card, WorldJob, Message, SentNote, MeasuredNote, Conclusion, Tally, TwinclockError)


class WorldStore:
    """One process's connection to the store, which any of its threads may use.

    `store` is torch's own store. Each thread gets its own connection to it, since a wait blocks the whole connection.
    """

    def __init__(self, store: dist.Store) -> None:
        self._store: Any = store  # torch's stubs lack `clone`, and do not accept bytes as values
        self._own = threading.local()

    def group(self, name: str) -> dist.Store:
        """Return a new connection to the store, for a process group."""
        return dist.PrefixStore(name, self._store.clone())

    def add(self, key: str, amount: int) -> int:
        """Atomically add to a number; return its value afterwards."""
        return self._mine.add(key, amount)

    def has(self, key: str) -> bool:
        """Return whether a key has a value."""
        return self._mine.check([key])

    def put(self, key: str, value: object) -> None:
        """Write a value that consists of plain values, tensors, arrays and the classes of `MESSAGES`."""
        content = encode(value)
        chunks = [content[at : at + CHUNK_BYTES] for at in range(0, len(content), CHUNK_BYTES)]
        for number, chunk in enumerate(chunks[1:], start=1):
            self._mine.set(f"{key}/{number}", chunk)
        # Readers wait for `key`, so it is written last. It holds the number of chunks and the first chunk.
        self._mine.set(key, len(chunks).to_bytes(8, "little") + chunks[0])

    def get(self, key: str, timeout_s: float | None = None) -> Any:
        """Return the value of a key, after waiting until there is one.

        Raises:
            TimeoutError: if the wait exceeds `timeout_s`.
            NoData: if the value is not one that `put` writes.
        """
        self.wait(key, timeout_s)
        head = self._mine.get(key)
        num_chunks = int.from_bytes(head[:8], "little")
        further_keys = (f"{key}/{number}" for number in range(1, num_chunks))
        try:  # a foreign value may claim chunks that do not exist; `takewhile` avoids waiting for them
            return MESSAGES.decode(b"".join([head[8:], *map(self._mine.get, takewhile(self.has, further_keys))]))
        except NoData as error:
            fix = "give all ranks one version of Twinclock, and a port that no other program writes to"
            raise NoData(f"{key!r} in the store of the ranks cannot be read, since {error}: {fix}") from error

    def take(self, key: str) -> Any:
        """Wait until a key has a value, then return the value and delete the key."""
        value = self.get(key)
        self.delete(key)
        number = 1
        while self.delete(f"{key}/{number}"):  # the further chunks of a large value
            number += 1
        return value

    def delete(self, key: str) -> bool:
        """Delete a key, and return whether it had a value."""
        return self._mine.delete_key(key)

    def wait(self, key: str, timeout_s: float | None = None) -> None:
        """Wait until a key has a value.

        Raises:
            TimeoutError: if the wait exceeds `timeout_s`.
        """
        while timeout_s is None:  # without a limit, repeat a long wait until it succeeds
            with suppress(TimeoutError):
                return self.wait(key, FOREVER_S)
        try:
            self._mine.wait([key], timedelta(seconds=timeout_s))
        except dist.DistStoreError as error:
            raise TimeoutError(key) from error

    def swap(self, key: str, expected: str, desired: str) -> bool:
        """Set a key to `desired` if its value is `expected` ("" for unset); return whether it is `desired` now."""
        return self._mine.compare_set(key, expected, desired).decode() == desired

    def swap_number(self, key: str, expected: int, desired: int) -> int:
        """Set a counter made by `add` if it has the expected value; return its value afterwards."""
        if not expected:
            self._mine.add(key, 0)  # creates the key
        return int(self._mine.compare_set(key, str(expected), str(desired)))

    @property
    def _mine(self) -> Any:
        """The calling thread's own connection."""
        if not hasattr(self._own, "store"):
            self._own.store = self._store.clone()
        return self._own.store


@cache
def store_of(world: World) -> WorldStore:
    """Return the store of a world, connected once per process.

    If rank 0 has opened it, the store lives until rank 0's process ends, and listens only on loopback if all ranks
    share a host.

    Raises:
        WorkerFailed: if it cannot be opened, or stays unreachable for a long time.
    """
    is_private = world.is_one_host and not world.is_in_agent  # whether the store listens on loopback only
    address = LOOPBACK if is_private else world.address
    try:
        if not world.hosts_store:
            _wait_for_store(address, world.port)
        listener = None
        if is_private and world.hosts_store:  # torch would listen on all interfaces, unless it is given a socket
            listener = socket.create_server((address, world.port), backlog=4096)
        store = dist.TCPStore(
            address,
            world.port,
            world.size,
            is_master=world.hosts_store,
            timeout=timedelta(seconds=JOIN_S),
            wait_for_workers=False,
            master_listen_fd=listener.detach() if listener else None,
        )
        start = f"attempt {world.attempt}"  # prefixes all keys, since torchrun's store outlives a restart
        if world.is_in_agent and not world.is_one_host:
            start = f"start {agreed_start(dist.PrefixStore('twinclock', store), world.rank, world.size, JOIN_S)}"
    except (dist.DistError, OSError) as error:
        error_number = getattr(error, "errno", None)
        reason = os.strerror(error_number) if error_number else (str(error).splitlines() or [""])[0]
        where = f"{address}:{world.port} (MASTER_ADDR, MASTER_PORT)"
        raise WorkerFailed(f"rank {world.rank} cannot join the rendezvous at {where}: {reason}") from error
    return WorldStore(dist.PrefixStore(f"twinclock {start}", store))


def _wait_for_store(address: str, port: int) -> None:
    """Wait until the store listens. Torch's own wait would end with pages of C++ frames."""
    deadline_s = time.monotonic() + JOIN_S
    wait_s = KNOCK_S
    while time.monotonic() < deadline_s:
        with suppress(OSError), socket.create_connection((address, port), min(JOIN_S, 10.0)) as knock:
            if knock.getsockname() != knock.getpeername():  # if nothing listens, TCP may connect a socket to itself
                return
        wait_s = min(1.1 * wait_s, 20 * KNOCK_S)
        time.sleep(wait_s)
    raise TimeoutError(f"rank 0 has not answered within {JOIN_S:g} s: see what it printed, and check the firewall")


class StoreCounters:
    """The counters of a run, see `hardware.real.control.counters.Counters`."""

    def __init__(self, store: WorldStore) -> None:
        self._store = store
        self._is_full = False  # whether this process has seen the common counter of samples and updates full

    def add(self, counter: str, amount: int) -> int:
        """Add to a counter; return its previous value."""
        if counter == "samples":
            return self.count(samples=amount, updates=0)[0]
        if counter == "updates":
            return self.count(samples=0, updates=amount)[1]
        return self._store.add(f"counter {counter}", amount) - amount

    def count(self, samples: int, updates: int, alone: bool = False) -> tuple[int, int]:
        """Add to `samples` and `updates`, and return their previous values. `alone` is ignored.

        The key "counters" holds `(samples << UPDATE_BITS) + updates`, so that one atomic `add` counts both. Before it
        can overflow, it counts as full. The excess then goes to two further counters, which change one after the other.
        """
        packed_samples = 0 if self._is_full else min(samples, FULL_SAMPLES)
        packed_updates = 0 if self._is_full else min(updates, FULL_UPDATES)
        amount = (packed_samples << UPDATE_BITS) + packed_updates
        samples_before, updates_before = divmod(self._store.add("counters", amount) - amount, 1 << UPDATE_BITS)
        if samples_before + packed_samples >= FULL_SAMPLES or updates_before + packed_updates >= FULL_UPDATES:
            self._is_full = True
            samples_before += self.add("further samples", samples - packed_samples)
            updates_before += self.add("further updates", updates - packed_updates)
        return samples_before, updates_before

    def swap(self, counter: str, expected: int, desired: int) -> int:
        """Set a counter other than `samples` and `updates` if it has the expected value; return its new value."""
        return self._store.swap_number(f"counter {counter}", expected, desired)

    def value(self, counter: str) -> int:
        """Return the current value of a counter."""
        return self.add(counter, 0)


class StoreLocks:
    """The locks of a run, see `hardware.real.control.locks.NamedLocks`. A killed process does not release its locks."""

    def __init__(self, store: WorldStore, rank: int, timeout_s: float) -> None:
        self._store = store
        self._rank = rank
        self._timeout_s = timeout_s  # the longest wait for a lock

    def try_acquire(self, name: str) -> bool:
        """Take the lock if it is free; return whether it was taken."""
        return self._store.swap(f"lock {name}", "", self._me)

    def acquire(self, name: str, who: str) -> None:
        """Wait for the lock, and take it.

        Raises:
            WorkerFailed: if the wait exceeds the timeout.
        """
        deadline_s = time.perf_counter() + self._timeout_s
        wait_s = FIRST_WAIT_S
        while not self.try_acquire(name):
            if time.perf_counter() > deadline_s:
                limit = f"hardware.timeout_s={self._timeout_s:g}"
                raise WorkerFailed(f"{who} waited for lock {name!r} for more than {limit}")
            time.sleep(wait_s)
            wait_s = min(2 * wait_s, LONGEST_WAIT_S)

    def release(self, name: str) -> None:
        """Release the lock."""
        self._store.swap(f"lock {name}", self._me, "")

    @property
    def _me(self) -> str:
        return f"rank {self._rank}, thread {threading.get_ident()}"
