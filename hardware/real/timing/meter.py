"""Records a worker's communication: when each operation began, blocked the worker, and ended.

`start` adds a row with the time STARTED. `finish` records a wait for the operation, from BLOCKED to RELEASED.
`complete` sets COMPLETED, possibly in another thread. A "stall" is a wait that names no operation (`metered_work.py`).
"""

import math
from array import array
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Lock, get_ident
from typing import Any

import numpy as np
import torch

from hardware.real.timing.message_routes import TAGS, RouteLog
from hardware.real.timing.stopwatch import HostStopwatch, Stopwatch
from hardware.real.timing.thinning import Conversion, Thinned, Thinner, describe_thinning
from hardware.real.timing.untimed_block import UntimedBlock

STARTED, BLOCKED, RELEASED, COMPLETED = range(COLUMNS := 4)  # columns of a log: readings of a stopwatch
NEVER = float("nan")  # no wait for the operation was recorded
ASIDE = float("inf")  # computing went on: only a background activity or a side stream waited, if anything did
STALLS = "stalls of computing"  # the name of the log of waits that name no operation
MOST_PENDING = 4096  # thinning spares only this many of the latest unfinished operations, since some report no end

Call = tuple[Any, ...]  # an operation's name and its bytes; for a message also group, tag, source, target
ANYONE = -1  # the source of a message before its sender is determined


class Log:
    """The operations of one rank in one group: four readings per operation, in the order of calls.

    An operation's "place" identifies it: the offset that its row would have in `times` if `thinning.py` dropped none.

    Attributes:
        calls: the names and sizes of the first operations, for a timeline.
        routes: the route of each row, if the operations are messages.
    """

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        """Delete all records."""
        self.times = array("d")
        self.calls: list[Call] = []
        self.routes = RouteLog()
        self.thinner = Thinner()
        self.num_dropped = 0  # the readings that `times` has lost
        self._old_places = np.zeros(0, np.int64)  # the places of the rows that the last thinning has kept
        self._first_new = 0  # the place of the first row since then

    def table(self) -> np.ndarray:
        """Return the columns STARTED, BLOCKED, RELEASED, COMPLETED; shape (operations, 4)."""
        return np.array(self.times).reshape(-1, COLUMNS)

    def list_places(self) -> np.ndarray:
        """Return the place of each row."""
        return np.append(self._old_places, np.arange(self._first_new, self.num_dropped + len(self.times), COLUMNS))

    def find_offset(self, place: int) -> int | None:
        """Return where an operation is in `times`, or None if its row was dropped."""
        if place >= self._first_new:
            return place - self.num_dropped
        row = int(np.searchsorted(self._old_places, place))
        return row * COLUMNS if self._old_places[row] == place else None

    def thin_rows(self, times_s: np.ndarray, num_first: int) -> None:
        """Drop the rows that are not needed, given `table` on the common clock; see `Thinner.choose_rows`."""
        ends_s = np.fmax(times_s[:, STARTED], np.fmax(times_s[:, RELEASED], times_s[:, COMPLETED]))
        ends_s[np.flatnonzero(np.isnan(times_s[:, COMPLETED]))[-MOST_PENDING:]] = np.inf  # so that pending rows stay
        sides = self.routes.describe().rows[:, 0]  # is empty in a log of collectives
        spans_s = np.column_stack([times_s[:, STARTED], ends_s])
        stays = self.thinner.choose_rows(spans_s, num_first, sides if len(sides) else None)
        if len(sides):
            self.routes.keep_rows(stays)
        self._old_places = self.list_places()[stays]
        self._first_new = self.num_dropped + len(self.times)
        self.times = array("d", self.table()[stays].tobytes())
        self.num_dropped = self._first_new - len(self.times)


class CommunicationMeter:
    """Records the times and the payload of one worker's communication, in all its groups.

    Create it in the thread that trains. Other threads may start operations, too; those that they wait for are
    marked `ASIDE`.

    Args:
        stopwatch: provides the readings.

    Attributes:
        collectives: a log per group, by the group's name; the n-th entry is the same collective on every rank.
            The log `STALLS` has the waits that name no operation.
        stream: the CUDA stream that computes, if the readings are events on streams; otherwise None.
        messages: the log of point-to-point operations.
        sent_bytes: the payload that was sent.
        host_bytes: the part of `sent_bytes` that a worker on a GPU has sent through the host.
        shown_bytes: one int64 that other ranks may read: the payload, less what was sent again after a restart.
        calls_left: how many more operations are recorded by name. It is set once, while all logs are empty.
        untimed: the block of `worker.off_the_clock()` that the worker is in, or None.
        before_start: is called before each operation, if it is set.
        to_common_clock: converts host times to the clock that all ranks share.
    """

    def __init__(self, stopwatch: Stopwatch | None = None) -> None:
        self.stopwatch = stopwatch or HostStopwatch()
        self.collectives: dict[str, Log] = {STALLS: Log()}
        self.stream: torch.cuda.Stream | None = None
        self._is_stalling = False
        self._watched_pass = -1  # the last backward pass whose end is recorded
        self.messages = Log()
        self.sent_bytes = self.host_bytes = self.calls_left = 0
        self.shown_bytes = memoryview(array("q", [0]))
        self._distinct: dict[Call, Call] = {}  # one copy of each distinct call, so that repeated calls take no memory
        self._from_anyone: dict[int, tuple[Any, int, int]] = {}  # by place: group, tag, target of a receive from anyone
        self.before_start: Callable[[], None] | None = None
        self.untimed: UntimedBlock | None = None
        self._thread = get_ident()
        self.to_common_clock: Conversion = np.asarray
        self._writing = Lock()
        self.stopwatch.keep_readings(lambda: [log.times for log in self._list_logs()])

    def clear(self) -> None:
        """Delete all records; no operation may be in flight."""
        for log in self._list_logs():
            log.clear()
        self._from_anyone.clear()
        self.sent_bytes = self.host_bytes = self.shown_bytes[0] = 0

    def start(self, log: Log, sent_bytes: int, call: Call = ()) -> int:
        """Record that an operation begins, with this rank's payload `sent_bytes`, and return its place in the log."""
        if self.before_start is not None:
            self.before_start()
        now = self.stopwatch.now()
        with self._writing:
            self.sent_bytes += sent_bytes
            self.shown_bytes[0] += sent_bytes
            place = self._add_row(log, (now, NEVER, NEVER, NEVER))
            if log is self.messages:
                self._add_route(place, call)
            if self.calls_left:
                self.calls_left -= 1
                log.calls.append(self._distinct.setdefault(call, call))
        return place

    def get_untimed_block(self) -> UntimedBlock | None:
        """Return the caller's block off the clock, or None. Background activities stay on the clock meanwhile."""
        return self.untimed if self.untimed is not None and self._holds_worker_up() else None

    def count_host_bytes(self, size_bytes: int) -> None:
        """Count payload that passes through the host."""
        with self._writing:
            self.host_bytes += size_bytes

    def leave_out_bytes(self, size_bytes: int) -> None:
        """Take payload off `shown_bytes`."""
        with self._writing:
            self.shown_bytes[0] -= size_bytes

    def hear(self, place: int, source: int) -> None:
        """Record the sender of the message at this place of `messages`, since a receive may name no sender."""
        with self._writing:
            route = self._from_anyone.pop(place, None)
            offset = self.messages.find_offset(place)
            if route is not None and offset is not None:
                group, tag, target = route
                self.messages.routes.set_side(offset // COLUMNS, (False, group, tag, source, target))
        number = place // COLUMNS
        calls = self.messages.calls
        if number < len(calls):  # the timeline has this call too, so name the sender there
            *operation, _, target = calls[number]
            call = (*operation, source, target)
            calls[number] = self._distinct.setdefault(call, call)

    def finish(self, log: Log, place: int, blocked_s: float | None = None) -> None:
        """Record that the caller was blocked until now, from `blocked_s` or else from the operation's start.

        Only the first wait for an operation counts.
        """
        now = self.stopwatch.now()
        if not self._holds_worker_up() or self.is_on_side_stream():
            blocked_s = ASIDE
        with self._writing:
            times = log.times
            offset = log.find_offset(place)
            if offset is None or not math.isnan(times[offset + RELEASED]):
                return
            times[offset + BLOCKED] = times[offset] if blocked_s is None else blocked_s
            times[offset + RELEASED] = now
            if math.isnan(times[offset + COMPLETED]):
                times[offset + COMPLETED] = now

    def complete(self, log: Log, place: int) -> None:
        """Record that the operation has completed, whether or not anything waits for it."""
        self._set_reading(log, place, COMPLETED, self.stopwatch.now())

    def leave_running(self, log: Log, place: int, name: str) -> None:
        """Record that computing goes on during an asynchronous collective, until it waits for it or stalls.

        DDP waits in C++: for its broadcasts at once, and for its buckets in a final callback of the backward pass. That
        callback is queued after the last bucket has started. So it runs after `begin_stall`, and before the callback
        that `begin_stall` queues to end the stall.
        """
        if name == "broadcast":
            return
        self._set_reading(log, place, BLOCKED, ASIDE)
        backward_pass = torch._C._current_graph_task_id()  # -1 outside of a backward pass
        if backward_pass in (-1, self._watched_pass):
            return
        self._watched_pass = backward_pass
        queue_callback = torch.autograd.Variable._execution_engine.queue_callback

        def begin_stall() -> None:
            begin = self._read_computing_stream()
            queue_callback(lambda: self._end_stall(begin))

        queue_callback(begin_stall)

    @contextmanager
    def record_stall(self) -> Iterator[None]:
        """Record that computing waits until the context ends, for any of the pending operations."""
        if self._is_stalling or not self._holds_worker_up() or self._is_capturing():
            yield
            return
        begin = self._read_computing_stream()
        self._is_stalling = True
        try:
            yield
        finally:
            self._is_stalling = False
        self._end_stall(begin)

    def record_stall_since(self, log: Log, place: int) -> None:
        """Record a stall from an operation's start until now, since the calling thread has spent that time on it."""
        with self._writing:
            offset = log.find_offset(place)
            begin = None if offset is None else log.times[offset]
        if begin is not None and self._holds_worker_up():
            self._end_stall(begin)

    def describe_thinning(self, *others: Thinner) -> Thinned | None:
        """Return what thinning has kept of these logs and of the logs of `others`, or None if all are complete."""
        numbers = {name: log.list_places() // COLUMNS for name, log in self.collectives.items()}
        return describe_thinning([*others, *(log.thinner for log in self._list_logs())], numbers)

    def is_on_side_stream(self) -> bool:
        """Return whether the calling thread issues its work to another stream than the one that computes."""
        return self.stream is not None and torch.cuda.current_stream() != self.stream

    def _list_logs(self) -> list[Log]:
        return [*self.collectives.values(), self.messages]

    def _add_row(self, log: Log, row: tuple[float, float, float, float]) -> int:
        """Append a row and return its place. The caller holds the lock."""
        if len(log.times) >= COLUMNS * log.thinner.due_rows:
            num_named = self.calls_left + sum(len(other.calls) for other in self._list_logs())  # the timeline's rows
            log.thin_rows(self.to_common_clock(self.stopwatch.peek_seconds(log.table())), num_named)
        place = log.num_dropped + len(log.times)
        log.times.extend(row)
        return place

    def _add_route(self, place: int, call: Call) -> None:
        """Record the route of the latest message. The caller holds the lock."""
        side = None
        if len(call) > 2:  # only then does the call name a route
            name, _, group, tag, source, target = call
            if source != ANYONE:
                side = name == "send", group, tag % TAGS, source, target
            elif len(self._from_anyone) < MOST_PENDING:  # some programs never ask for the sender
                self._from_anyone[place] = group, tag % TAGS, target
        self.messages.routes.add_row(side)

    def _set_reading(self, log: Log, place: int, column: int, reading: float) -> None:
        with self._writing:
            offset = log.find_offset(place)
            if offset is not None:
                log.times[offset + column] = reading

    def _is_capturing(self) -> bool:
        return self.stream is not None and torch.cuda.is_current_stream_capturing()

    def _read_computing_stream(self) -> float:
        if not self.is_on_side_stream():
            return self.stopwatch.now()
        with torch.cuda.stream(self.stream):
            return self.stopwatch.now()

    def _end_stall(self, begin: float) -> None:
        end = self._read_computing_stream()
        with self._writing:
            self._add_row(self.collectives[STALLS], (begin, begin, end, end))

    def _holds_worker_up(self) -> bool:
        """Return whether the calling thread is the worker's own thread or runs its backward pass.

        On a GPU, DistributedDataParallel calls collectives from autograd's thread. Backward passes of background
        activities look the same, but they contain no collectives.
        """
        return get_ident() == self._thread or torch._C._current_graph_task_id() != -1
