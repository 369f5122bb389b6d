"""Records when a worker waited outside of `torch.distributed`: at a barrier, for a lock, or for data."""

import time
from array import array
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Lock, get_ident

import numpy as np

from hardware.real.timing.cpu_time import read_cpu_time
from hardware.real.timing.stopwatch import HostStopwatch, Stopwatch
from hardware.real.timing.thinning import Conversion, Thinner
from hardware.timeline import DATA, LOCK, MEETING


class Waits:
    """The waits of one worker.

    Create it in the thread that trains. Waits of background activities are ignored, as they do not block the worker.
    A `Stopwatch` times the waits for data. On a GPU its readings are not host times, so they are converted later.

    Attributes:
        names: the names of the first `names_kept` waits, for a timeline.
        data_cpu_s: the CPU time that the worker has spent on reading data.
        to_common_clock: converts host times to the clock that all ranks share.
    """

    def __init__(self, names_kept: int = 0) -> None:
        self.names: list[str] = []
        self._names_kept = names_kept
        self._times = array("d")  # begin and end of each wait: host times, or for data the stopwatch's readings
        self._is_for_data = array("b")
        self.data_cpu_s = 0.0
        self._thread = get_ident()
        self._stopwatch: Stopwatch = HostStopwatch()
        self._writing = Lock()  # a background activity may read data too
        self.thinner = Thinner()
        self.to_common_clock: Conversion = np.asarray

    @contextmanager
    def recorded(self, name: str) -> Iterator[None]:
        """Record the time until the context ends as a wait, which has this name in a timeline."""
        begin_s = time.perf_counter()
        yield
        if get_ident() == self._thread:
            self._add(name, begin_s, time.perf_counter())

    def add_lock_waits(self, waited_s: float, end_s: float) -> None:
        """Record the total of a native kernel's waits for locks as one wait at its end, as a simulation does."""
        if waited_s and get_ident() == self._thread:
            self._add(LOCK, end_s - waited_s, end_s)

    def add_idleness(self, begin_s: float, end_s: float) -> None:
        """Record that a worker had no chunk of samples left, and waited in compiled code for the other workers."""
        if begin_s < end_s:
            self._add(MEETING, begin_s, end_s)

    @contextmanager
    def for_data(self, stopwatch: Stopwatch) -> Iterator[None]:
        """Record a wait for data. A GPU's stopwatch counts only the time in which the GPU has run out of work."""
        if stopwatch is not self._stopwatch:
            self._stopwatch = stopwatch
            stopwatch.keep_readings(lambda: [self._times])  # a GPU's stopwatch forgets old readings that nobody lists
        begin = stopwatch.now()
        begin_cpu_s = read_cpu_time()
        yield
        self.data_cpu_s += read_cpu_time() - begin_cpu_s
        self._add(DATA, begin, stopwatch.now())

    def table(self, stopwatch: Stopwatch | None = None) -> np.ndarray:
        """Return the begin and end of each wait, shape (waits, 2). `stopwatch` converts its readings to host times."""
        table = np.array(self._times).reshape(-1, 2)
        is_for_data = self.is_for_data()
        if stopwatch is not None:
            table[is_for_data] = stopwatch.seconds(table[is_for_data])
        return table

    def is_for_data(self) -> np.ndarray:
        """Return which of the waits were for data, bool, shape (waits,)."""
        return np.array(self._is_for_data, dtype=bool)

    def _add(self, name: str, begin: float, end: float) -> None:
        with self._writing:
            self._times.extend((begin, end))
            self._is_for_data.append(name == DATA)
            if len(self.names) < self._names_kept:
                self.names.append(name)
            if len(self._is_for_data) >= self.thinner.due_rows:
                self._thin_rows()

    def _thin_rows(self) -> None:
        """Drop the waits that `thinner` does not choose by their host times. The others stay as they were recorded."""
        is_for_data = self.is_for_data()
        spans_s = self.table()
        spans_s[is_for_data] = self._stopwatch.peek_seconds(spans_s[is_for_data])  # does not wait for the GPU
        stays = self.thinner.choose_rows(self.to_common_clock(spans_s), num_first=self._names_kept)
        self._times = array("d", self.table()[stays].tobytes())
        self._is_for_data = array("b", is_for_data[stays].tobytes())
