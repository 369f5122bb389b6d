"""A worker's wall clock, which records its pauses, and the run's clock, to which all host times are converted."""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from threading import Lock, get_ident
from typing import override

import numpy as np

from hardware.real.timing.cpu_time import read_cpu_time
from hardware.real.timing.thinning import Conversion, Thinner
from harness.core.contract.clock import Clock

FIRST_PAUSES = 8192  # the number of pauses at the start that are never joined, since the timeline shows them


class HostClock(Clock):
    """The host's monotonic clock without pauses.

    Args:
        start_s: `time.perf_counter()` when all workers began.
        stopped_s: returns the seconds for which the runner has stopped the whole run so far; by default always 0.

    Attributes:
        pauses: host times (begin, end) of every pause. A long run joins those in the gaps of `thinning.py`.
        pauses_for_all: host times (begin, end) of the pauses for which all other ranks have waited.
        to_common_clock: converts host times to the clock that all ranks share.
        paused_cpu_s: CPU seconds that this thread spent in pauses and in its set-up.
        is_held: whether the worker is in its set-up, during which no fault is due.
    """

    kind = "wall"

    def __init__(self, start_s: float, stopped_s: Callable[[], float] = float) -> None:
        self.start_s = start_s
        self._stopped_s = stopped_s
        self.pauses: list[tuple[float, float]] = []
        self.pauses_for_all: list[tuple[float, float]] = []
        self.paused_cpu_s = 0.0
        self._paused_s = 0.0  # the total of the pauses that have ended, less the time that `stopped_s` counts
        self.is_held = False
        self._setup_s = 0.0
        self._start_cpu_s = read_cpu_time()
        self._pausing: dict[int, float] = {}  # the threads that are inside a pause, and its beginning
        self._stops_s: list[float] = []  # the beginnings of the pauses in which the whole run was stopped
        self._writing = Lock()
        self.thinner = Thinner()
        self.to_common_clock: Conversion = np.asarray

    @override
    def now(self) -> float:
        host_s = self._pausing.get(get_ident()) or time.perf_counter()  # for a thread in a pause, time stands still
        return host_s - self.start_s - self._setup_s - self._paused_s - self._stopped_s()

    @property
    @override
    def setup_s(self) -> float:
        return self._setup_s

    def leave_out_setup(self, seconds: float) -> None:
        """Take the first `seconds` of host time off this clock, without subtracting the pauses in that time twice."""
        until_s = self.start_s + seconds
        paused_s = sum(min(end_s, until_s) - begin_s for begin_s, end_s in self.pauses if begin_s < until_s)
        paused_s += sum(max(0.0, until_s - begin_s) for begin_s in list(self._pausing.values()))
        self._setup_s = seconds - paused_s
        self.is_held = False

    def forget_cpu_time(self) -> None:
        """Count all CPU time of this thread so far as paused."""
        if get_ident() not in self._pausing:  # the end of the pause would count its time again
            self.paused_cpu_s = read_cpu_time() - self._start_cpu_s

    @property
    def is_paused(self) -> bool:
        """Whether some thread is inside a pause. In other threads, `now` subtracts a pause only once it has ended."""
        return bool(self._pausing)

    @contextmanager
    def stopped(self) -> Iterator[None]:
        """Pause this clock while the whole run is stopped, without subtracting that time twice."""
        before_s = self._stopped_s()
        with self.paused():
            yield
            if stopped_s := self._stopped_s() - before_s:
                self._stops_s.append(self._pausing[get_ident()])
                self._paused_s -= stopped_s

    @contextmanager
    @override
    def paused(self) -> Iterator[None]:
        if get_ident() in self._pausing:  # a pause inside another one must not count twice
            yield
            return
        self._pausing[get_ident()] = time.perf_counter()
        begin_cpu_s = read_cpu_time()
        try:
            yield
        finally:
            with self._writing:
                if len(self.pauses) >= self.thinner.due_rows:
                    self._join_pauses()
                end_s = time.perf_counter()
                begin_s = self._pausing.pop(get_ident())
                self.pauses.append((begin_s, end_s))
            self.paused_cpu_s += read_cpu_time() - begin_cpu_s
            self._paused_s += end_s - begin_s

    @contextmanager
    @override
    def paused_for_all(self) -> Iterator[None]:
        with self.paused():
            begin_s = time.perf_counter()
            yield
            self.pauses_for_all.append((begin_s, time.perf_counter()))

    def interrupt_pause(self, begin_s: float, end_s: float) -> None:
        """Put a past span of host time on the clock. It must lie inside this thread's current pause."""
        with self._writing:
            if len(self.pauses) >= self.thinner.due_rows:
                self._join_pauses()
            paused_since_s = self._pausing[get_ident()]
            self.pauses.append((paused_since_s, begin_s))
            self._pausing[get_ident()] = end_s
        self._paused_s += begin_s - paused_since_s

    def find_end_of_pause(self, begin_s: float) -> float:
        """Return the host time at which the pause with this beginning ended; 0 if there is no such pause."""
        return dict(self.pauses).get(begin_s, 0.0)

    @override
    def read_elapsed_s(self) -> float:
        return time.perf_counter() - self.start_s

    @override
    def pause_afterwards(self, begin_s: float, end_s: float) -> None:
        begin_s += self.start_s
        end_s = min(self.start_s + end_s, time.perf_counter())  # the clock of another host may be slightly ahead
        gaps = []  # the parts of this span that no pause covers yet
        with self._writing:
            for first_s, last_s in [*sorted(self.pauses), (end_s, end_s)]:  # the empty pause closes the last gap
                if begin_s < min(first_s, end_s):
                    gaps.append((begin_s, min(first_s, end_s)))
                begin_s = max(begin_s, last_s)
            self.pauses = sorted([*self.pauses, *gaps])
        self._paused_s += sum(last_s - first_s for first_s, last_s in gaps)

    def _join_pauses(self) -> None:
        """Replace each series of pauses that `thinning.py` would drop by one pause of their total length."""
        pauses_s = np.array(self.pauses)
        stays = self.thinner.choose_rows(self.to_common_clock(pauses_s), FIRST_PAUSES)
        stays |= np.isin(pauses_s[:, 0], self._stops_s)  # `find_end_of_pause` must still find the run's stops
        firsts = np.flatnonzero(stays | np.append(True, stays[:-1]))  # each pause that stays, and the first of a series
        begins_s = pauses_s[firsts, 0]
        ends_s = begins_s + np.add.reduceat(pauses_s[:, 1] - pauses_s[:, 0], firsts)
        self.pauses = list(zip(begins_s.tolist(), ends_s.tolist(), strict=True))
        self.thinner.due_rows += len(firsts) - int(stays.sum())  # the thinner has not counted the joined pauses


class RunClock:
    """The run's clock, common to all ranks. While some ranks pause, it slows down by their fraction of the run.

    Args:
        start_s: the host time at which the run began.
        pauses: the pauses of each rank, as host times (begin, end).
        shares: the fraction of the run that each rank's pauses delay; together they never delay more than all of it.

    >>> RunClock(10.0, [[(12.0, 14.0)], []], [1.0, 0.0]).at(np.array([11.0, 13.0, 20.0]))
    array([1., 2., 8.])
    >>> RunClock(10.0, [[(12.0, 14.0)], []], [0.5, 0.5]).at(np.array([11.0, 13.0, 20.0]))
    array([1. , 2.5, 9. ])
    """

    def __init__(
        self, start_s: float, pauses: Sequence[Sequence[tuple[float, float]]], shares: Sequence[float]
    ) -> None:
        self._start_s = start_s
        spans_s = [pause for rank_pauses in pauses for pause in rank_pauses]
        times = np.array(spans_s).reshape(-1)
        signs = np.tile([1.0, -1.0], len(spans_s))  # a pause adds its rank's share at its begin, and removes it again
        change = np.repeat(shares, [2 * len(rank_pauses) for rank_pauses in pauses]) * signs
        order = np.argsort(times, kind="stable")
        self._changes_s = times[order]  # the host times at which any pause begins or ends
        stopped_frac = np.clip(np.cumsum(change[order]), 0.0, 1.0)  # from each of these times to the next
        self._stopped_s = np.cumsum(stopped_frac[:-1] * np.diff(self._changes_s))  # the time lost until each later one

    def at(self, host_s: np.ndarray) -> np.ndarray:
        """Convert host times to this clock, in seconds."""
        elapsed_s = np.asarray(host_s, dtype=float) - self._start_s
        if not len(self._changes_s):
            return elapsed_s
        return elapsed_s - np.interp(host_s, self._changes_s, [0.0, *self._stopped_s])
