"""The counters of a run (`harness.core.contract.counters.COUNTERS`), for threads and for processes."""

from collections import defaultdict
from contextlib import nullcontext
from threading import Lock
from typing import Protocol

from hardware.real.cores.mutex import open_mutex
from hardware.real.cores.segment import Segment
from harness.core.contract.counters import COUNTERS

SAMPLES = COUNTERS.index("samples")
UPDATES = COUNTERS.index("updates")


class Counters(Protocol):
    """Atomic counters by name."""

    def add(self, counter: str, amount: int) -> int:
        """Add to a counter; return its previous value."""

    def count(self, samples: int, updates: int, alone: bool) -> tuple[int, int]:
        """Add to `samples` and `updates` at once; return their previous values. `alone` means no other rank counts."""

    def swap(self, counter: str, expected: int, desired: int) -> int:
        """Set a counter if it has the expected value; return its value afterwards."""

    def value(self, counter: str) -> int:
        """Return the current value of a counter."""


def processed(counters: Counters) -> int:
    """Return the samples to show in the progress bar. The counter "advanced" has samples that are only for that bar."""
    return max(counters.value("samples"), counters.value("advanced"))


class LocalCounters:
    """Counters for the threads of one process."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._values: defaultdict[str, int] = defaultdict(int)

    def add(self, counter: str, amount: int) -> int:
        """Add to a counter; return its previous value."""
        with self._lock:
            return self._add(counter, amount)

    def count(self, samples: int, updates: int, alone: bool) -> tuple[int, int]:
        """Add to `samples` and `updates` at once; return their previous values."""
        with self._lock:
            return self._add("samples", samples), self._add("updates", updates)

    def swap(self, counter: str, expected: int, desired: int) -> int:
        """Set a counter if it has the expected value; return its value afterwards."""
        with self._lock:
            if self.value(counter) == expected:
                self._add(counter, desired - expected)
            return self.value(counter)

    def value(self, counter: str) -> int:
        """Return the current value of a counter."""
        return self._values[counter]

    def _add(self, counter: str, amount: int) -> int:
        before = self._values[counter]
        self._values[counter] = before + amount
        return before


class SharedCounters:
    """Counters in shared memory, under a lock that the kernel releases if the holder is killed. Reading takes no lock.

    Args:
        segment: memory of at least `8 * len(COUNTERS)` bytes. The lock is put after these.
    """

    def __init__(self, segment: Segment) -> None:
        self._segment = segment
        self._values = memoryview(segment.map()).cast("q")  # one int64 for each counter, in the order of `COUNTERS`
        self._lock = open_mutex(segment, 8 * len(COUNTERS))

    def add(self, counter: str, amount: int) -> int:
        """Add to a counter; return its previous value."""
        if not amount:
            return self.value(counter)
        with self._lock:
            return self._add(COUNTERS.index(counter), amount)

    def count(self, samples: int, updates: int, alone: bool) -> tuple[int, int]:
        """Add to `samples` and `updates`; return their previous values. A rank that counts `alone` takes no lock."""
        with nullcontext() if alone else self._lock:
            return self._add(SAMPLES, samples), self._add(UPDATES, updates)

    def swap(self, counter: str, expected: int, desired: int) -> int:
        """Set a counter if it has the expected value; return its value afterwards."""
        value = self.value(counter)
        if value != expected:  # in lockstep, this is so for all ranks but the first
            return value
        with self._lock:
            if self.value(counter) == expected:  # another rank may have changed it before this one got the lock
                self._add(COUNTERS.index(counter), desired - expected)
            return self.value(counter)

    def value(self, counter: str) -> int:
        """Return the current value of a counter."""
        return self._values[COUNTERS.index(counter)]

    def _add(self, place: int, amount: int) -> int:
        before = self._values[place]
        self._values[place] = before + amount
        return before
