"""The sources of a worker's times: the host's clock, or events on the stream of its CUDA device.

A reading is a number that `seconds` converts into host time, `time.perf_counter()`, once the run is over. Readings that
are nan or infinite do not stand for times (see `meter`), and are not converted.

A CUDA device needs events because its host issues work ahead, and must not wait for the device.
"""

import time
from abc import ABC, abstractmethod
from array import array
from collections import deque
from collections.abc import Callable, Iterable
from threading import Lock
from typing import Protocol, Self, override

import numpy as np
import torch

MAX_PENDING = 4096  # the most CUDA events that are kept, of about 100 bytes each
NEW_READINGS = 65_536  # after this many new readings, the stopwatch forgets the times of readings that no log needs
ALIGN_S = 5.0  # seconds between two comparisons of a device's clock with the host's
POLLS = 100  # how often a comparison polls its event; a poll takes some microseconds
WIDEST_S = 2.5e-4  # a comparison that takes longer is not used
# a comparison is not used if the clocks would drift apart by more than this fraction plus a millisecond
MOST_DRIFT = 1e-3


class Stopwatch(ABC):
    """Provides readings of the current time."""

    @abstractmethod
    def now(self) -> float:
        """Return a reading of the current time, as the calling thread sees it."""

    def seconds(self, notes: np.ndarray) -> np.ndarray:
        """Convert readings to host times."""
        return notes

    def peek_seconds(self, notes: np.ndarray) -> np.ndarray:
        """Convert readings without waiting for a device. Those that it has not reached become infinite."""
        return self.seconds(notes)

    def keep_readings(self, list_readings: Callable[[], Iterable[array]]) -> None:  # noqa: B027 - most store nothing
        """Register a function that lists the readings still in use. Other old readings may lose their precision."""


class HostStopwatch(Stopwatch):
    """The host's clock, for a worker that computes on its CPU."""

    @override
    def now(self) -> float:
        return time.perf_counter()


class SettledStopwatch(Stopwatch):
    """The host's clock, read once `settle` has waited for the device. It serves collectives through the host."""

    def __init__(self, settle: Callable[[], None]) -> None:
        self._settle = settle

    def now(self) -> float:
        """Return the host time at which the device has finished all its work."""
        self._settle()
        return time.perf_counter()


class TimingEvent(Protocol):
    """A CUDA event that measures time."""

    def query(self) -> bool:
        """Return whether the event has completed."""

    def elapsed_time(self, end: Self) -> float:
        """Return the milliseconds from this event to `end`."""


class StreamStopwatch(Stopwatch):
    """Events on the worker's stream, which happen when the device reaches them, while the host continues.

    The device's clock drifts against the host's. So the two are compared before the run, after it, and every `ALIGN_S`
    by an event on a stream without work, which happens between two readings of the host's clock. Nothing waits for the
    worker's stream: a comparison whose event is late is left out. The drift between two comparisons is assumed to be
    constant.

    Args:
        record: records an event on the calling thread's stream.
        settle: waits for the device.
        record_aside: records an event on a stream without work, or returns None if it cannot now; by default `record`.
    """

    def __init__(
        self,
        record: Callable[[], TimingEvent],
        settle: Callable[[], None],
        record_aside: Callable[[], TimingEvent | None] | None = None,
    ) -> None:
        self._record = record
        self._settle = settle
        self._record_aside = record_aside or record
        self._notes = array("d")  # the readings whose times are known and kept, ascending
        self._seconds = array("d")  # their times on the device's clock
        self._num_known = 0  # a reading is the number of its event; the readings below this one have their times
        self._most_notes = NEW_READINGS  # the length of `_notes` at which unused readings are forgotten next
        self._holders: list[Callable[[], Iterable[array]]] = []  # each returns readings that are still needed
        self._pending: deque[TimingEvent] = deque()  # the events of later readings, whose times are not known yet
        self._noting = Lock()
        self._base, self._base_s = self._record_on_idle_device()  # times are measured from this event of known time
        # at each comparison: the device's time, and the offset of the host's clock
        self._compared_s = [self._base_s]
        self._offsets_s = [0.0]
        self._due_s = self._base_s + ALIGN_S  # the host time of the next comparison

    def now(self) -> float:
        """Record an event on the current stream, and return the event's number."""
        event = self._record()
        with self._noting:
            self._pending.append(event)
            reading = self._num_known + len(self._pending) - 1
            if len(self._pending) > MAX_PENDING:
                self._collect_completed()
            if time.perf_counter() >= self._due_s:
                self._compare_aside()
            if len(self._notes) >= self._most_notes:
                self._forget_unused()
        return float(reading)

    def seconds(self, notes: np.ndarray) -> np.ndarray:
        """Return the host times at which the stream reached the events."""
        last = self._record_on_idle_device()
        with self._noting:
            self._collect_completed()
            self._compare(*last)
            return self._convert(notes)

    @override
    def peek_seconds(self, notes: np.ndarray) -> np.ndarray:
        with self._noting:
            return self._convert(notes)

    @override
    def keep_readings(self, list_readings: Callable[[], Iterable[array]]) -> None:
        self._holders.append(list_readings)

    def _convert(self, readings: np.ndarray) -> np.ndarray:
        """Convert readings to the device's clock, and from there to the host's. Pending ones become infinite."""
        times = np.where(readings >= self._num_known, np.inf, readings)
        is_event = np.isfinite(times)
        if is_event.any():
            on_device = np.interp(times[is_event], self._notes, self._seconds)
            times[is_event] = on_device + np.interp(on_device, self._compared_s, self._offsets_s)
        return times

    def _forget_unused(self) -> None:
        """Keep the latest readings, those that are still needed, and the comparisons before and after each."""
        # These are copies, since other threads append.
        in_use = [readings[:] for holder in self._holders for readings in holder()]
        stays = np.isin(self._notes, np.concatenate([self._notes[-MAX_PENDING:], *in_use]))
        self._notes = array("d", np.array(self._notes)[stays].tobytes())
        self._seconds = array("d", np.array(self._seconds)[stays].tobytes())
        self._most_notes = len(self._notes) + NEW_READINGS
        after = np.searchsorted(self._compared_s, self._seconds)  # the index of the comparison after each reading
        needed = np.concatenate([after - 1, after, np.arange(after[-1], len(self._compared_s))])
        needed = np.unique(needed.clip(0, len(self._compared_s) - 1))
        self._compared_s = [self._compared_s[index] for index in needed]
        self._offsets_s = [self._offsets_s[index] for index in needed]

    def _record_on_idle_device(self) -> tuple[TimingEvent, float]:
        """Synchronize the device; return an event and its host time, from the quickest of a few tries."""
        self._settle()
        tries = []
        for _ in range(3):
            before_s = time.perf_counter()
            event = self._record()
            self._settle()
            tries.append((time.perf_counter() - before_s, before_s, event))
        width_s, before_s, event = min(tries, key=lambda attempt: attempt[0])
        return event, before_s + width_s / 2

    def _compare_aside(self) -> None:
        """Compare the clocks by an event on the stream without work, unless that event is late."""
        before_s = time.perf_counter()
        event = self._record_aside()
        has_happened = event is not None and any(event.query() for _ in range(POLLS))
        width_s = time.perf_counter() - before_s
        self._due_s = before_s + ALIGN_S
        if event is not None and has_happened and width_s <= WIDEST_S:
            self._collect_completed()  # so that later times are measured from a recent event
            self._compare(event, before_s + width_s / 2)

    def _compare(self, event: TimingEvent, host_s: float) -> None:
        """Record the host time of a completed event, as a comparison of the two clocks."""
        device_s = self._base_s + self._base.elapsed_time(event) * 1e-3
        since_s = device_s - self._compared_s[-1]
        drift_s = host_s - device_s - self._offsets_s[-1]
        if since_s > 0 and abs(drift_s) <= MOST_DRIFT * since_s + 1e-3:
            self._compared_s.append(device_s)
            self._offsets_s.append(host_s - device_s)

    def _collect_completed(self) -> None:
        """Compute the times of completed events; later events are measured from the last completed one.

        CUDA returns milliseconds as float32, which are less precise for longer intervals.
        """
        last = self._base
        while self._pending and self._pending[0].query():
            last = self._pending.popleft()
            self._notes.append(self._num_known)
            self._num_known += 1
            self._seconds.append(self._base_s + self._base.elapsed_time(last) * 1e-3)
        if last is not self._base:
            self._base, self._base_s = last, self._seconds[-1]


def stopwatch_of(device: torch.device, backend: str) -> Stopwatch:
    """Return the stopwatch for the collectives of a worker on a device."""
    if device.type != "cuda":
        return HostStopwatch()

    def settle() -> None:
        synchronize = torch.cuda.synchronize
        getattr(synchronize, "unmetered", synchronize)(device)  # a metered call would read this stopwatch

    if backend != "nccl":
        return SettledStopwatch(settle)
    aside = torch.cuda.Stream(device, priority=-1)  # torch's pool of high-priority streams has few other users

    def record(stream: torch.cuda.Stream | None = None) -> torch.cuda.Event:
        event = torch.cuda.Event(enable_timing=True)
        event.record(torch.cuda.current_stream(device) if stream is None else stream)
        return event

    return StreamStopwatch(record, settle, lambda: None if torch.cuda.is_current_stream_capturing() else record(aside))
