"""Records how one rank spends its virtual time: it computes, communicates, issues work to a device, or is idle."""

from array import array
from bisect import bisect_left
from ctypes import c_double
from dataclasses import dataclass, fields
from math import inf

import numpy as np

from hardware.simulated.communication.exchange import ExchangePart
from hardware.simulated.engine.activity import Signal
from hardware.timeline import Exchanged, Waited

ROUNDING = 1e-12  # rounding error of sums of intervals, relative to a run's time


@dataclass(frozen=True)
class TimeSplit:
    """How one rank spent its seconds. The first four fields sum to the time at which the rank finished.

    Args:
        compute_s: time in which it computes, on any stream.
        exposed_s: time in which it communicates without computing.
        issuing_s: time in which an accelerator only waits for its host to issue work.
        idle_s: the rest.
        hidden_s: time in which it communicates and computes.
    """

    compute_s: float
    exposed_s: float
    issuing_s: float
    idle_s: float
    hidden_s: float

    def since(self, before: TimeSplit) -> TimeSplit:
        """Return the seconds that were spent since the earlier split `before`."""
        return TimeSplit(*[getattr(self, field.name) - getattr(before, field.name) for field in fields(self)])


class Account:
    """The intervals of virtual time, in seconds, in which a rank computes and in which it communicates.

    Attributes:
        computing: intervals of computing on its host or default stream.
        communicating: from the arrival of the last rank to the end of this rank's part, for each collective or message.
        issuing: intervals in which the host of an accelerator issues work.
        waiting: intervals in which an accelerator's streams wait for events or other streams.
        origin_s: the time at which the run's clock started. Splits and timelines begin there.
        packed_from_s: the time from which intervals may have been moved (`devices/packing.py`).
        streams: the computing of each stream.
        exchanges, waits, steps: the first `events_kept` of each, for a timeline; a step is recorded by its start time.
    """

    def __init__(self) -> None:
        self.communicating = Intervals()
        self.computing = Intervals()
        self.issuing = Intervals()
        self.waiting = Intervals()
        self.streams = [self.computing]
        self.exchanges: list[Exchanged] = []
        self.waits: list[Waited] = []
        self.steps: list[Signal] = []
        self.events_kept = 10_000
        self.origin_s = 0.0
        self.packed_from_s = inf

    def stream(self) -> Intervals:
        """Add another stream, and return the intervals that record its compute time."""
        self.streams.append(Intervals())
        return self.streams[-1]

    def exchanged(self, part: ExchangePart) -> None:
        """Record a finished collective or send/recv. An operation that was aborted before it began took no time."""
        exchange = part.exchange
        end_s = part.ended.at_s
        if exchange is None or exchange.began_s > end_s:
            return
        begin_s = exchange.began_s
        self.communicating.add(begin_s, end_s)
        if len(self.exchanges) < self.events_kept:
            # In a timeline, the overhead of the call counts as communication, and the skew as waiting before it.
            came_s = min(part.arrived_s, begin_s) - part.call_s - part.skew_s
            begin_s -= part.call_s
            event = Exchanged(part.name, exchange.number, part.size_bytes, came_s, begin_s, end_s, part.description)
            self.exchanges.append(event)

    def waited(self, name: str, begin_s: float, end_s: float) -> None:
        """Record a wait for the timeline, other than a wait for a collective or message."""
        if begin_s < end_s and len(self.waits) < self.events_kept:
            self.waits.append(Waited(name, begin_s, end_s))

    def clip_to_run(self, intervals: Intervals, end_s: float = inf) -> np.ndarray:
        """Return the parts of intervals between `origin_s` and `end_s`, counted from `origin_s`."""
        bounds = intervals.until(end_s)
        if not self.origin_s:
            return bounds
        ends_after_origin = bounds[:, 1] > self.origin_s
        return np.maximum(bounds[ends_after_origin] - self.origin_s, 0.0)

    def split(self, finish_s: float) -> TimeSplit:
        """Return how the time from `origin_s` to `finish_s` was spent.

        >>> account = Account()
        >>> account.computing.add(0.0, 4.0)
        >>> account.communicating.add(3.0, 6.0)
        >>> account.split(10.0)
        TimeSplit(compute_s=4.0, exposed_s=2.0, issuing_s=0.0, idle_s=4.0, hidden_s=1.0)
        """
        computing = np.concatenate([self.clip_to_run(stream, finish_s) for stream in self.streams])
        communicating = self.clip_to_run(self.communicating, finish_s)
        compute_s = _covered_s(computing)
        communicate_s = _covered_s(communicating)
        busy_s = _covered_s(np.concatenate([computing, communicating]))
        # Issuing counts only while the device does not compute, communicate or wait for something else.
        occupied = np.concatenate([computing, communicating, self.clip_to_run(self.waiting, finish_s)])
        issuing = self.clip_to_run(self.issuing, finish_s)
        issuing_s = _covered_s(np.concatenate([occupied, issuing])) - _covered_s(occupied)
        hidden_s = compute_s + communicate_s - busy_s
        idle_s = finish_s - self.origin_s - busy_s - issuing_s
        rounding_s = ROUNDING * finish_s
        idle_s = idle_s if idle_s > rounding_s else 0.0
        hidden_s = hidden_s if hidden_s > rounding_s else 0.0
        return TimeSplit(compute_s, busy_s - compute_s, issuing_s, idle_s, hidden_s)


class Intervals:
    """Intervals of time, which may overlap. An interval that begins where the last one ended extends it.

    Attributes:
        last_end_s: the end of the last interval, which compiled code may extend too.
    """

    def __init__(self) -> None:
        self._begin_s = array("d")
        self._end_s = array("d")  # its last entry is valid only after `_store_last_end`
        self._last_begin_s = inf
        self.last_end_s = c_double(-inf)

    def add(self, begin_s: float, end_s: float) -> None:
        """Add an interval, or extend the last one if the new one begins within it."""
        last_end_s = self.last_end_s.value
        if not self._last_begin_s <= begin_s <= last_end_s:
            self._store_last_end()
            self._begin_s.append(begin_s)
            self._end_s.append(end_s)
            self._last_begin_s = begin_s
            self.last_end_s.value = end_s
        elif end_s > last_end_s:
            self.last_end_s.value = end_s

    def within(self, begin_s: float, end_s: float) -> float:
        """Return the seconds from `begin_s` to `end_s` that the intervals cover. They must be in the order of time."""
        self._store_last_end()
        total_s = 0.0
        for index in reversed(range(bisect_left(self._begin_s, end_s))):
            if self._end_s[index] <= begin_s:
                break
            total_s += max(0.0, min(end_s, self._end_s[index]) - max(begin_s, self._begin_s[index]))
        return total_s

    def replace_between(self, begin_s: float, end_s: float, others: np.ndarray) -> None:
        """Replace all that lies between two times by other intervals, shape (intervals, 2)."""
        intervals = self.until(inf)
        later = np.maximum(intervals[intervals[:, 1] > end_s], end_s)
        intervals = np.concatenate([self.until(begin_s), others, later])
        self._begin_s = array("d", intervals[:, 0].tobytes())
        self._end_s = array("d", intervals[:, 1].tobytes())
        self._last_begin_s, self.last_end_s.value = intervals[-1].tolist() if len(intervals) else (inf, -inf)

    def until(self, end_s: float) -> np.ndarray:
        """Return the intervals that began before `end_s`, clipped to `end_s`, shape (intervals, 2)."""
        self._store_last_end()
        intervals = np.array([self._begin_s, self._end_s]).T
        return np.minimum(intervals[intervals[:, 0] < end_s], end_s)

    def _store_last_end(self) -> None:
        if self._end_s:
            self._end_s[-1] = self.last_end_s.value


def _covered_s(intervals: np.ndarray) -> float:
    """Return the seconds that are in at least one interval."""
    begin_s, end_s = intervals[np.argsort(intervals[:, 0])].T
    # In the order of their beginnings, each interval adds only what lies beyond the latest end of those before it.
    covered_to_s = np.maximum.accumulate(np.concatenate([[-np.inf], end_s]))[:-1]
    return float(np.sum(np.maximum(0.0, end_s - np.maximum(begin_s, covered_to_s))))
