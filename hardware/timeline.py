"""Writes the timeline of a run, real or simulated, in the trace event format that Perfetto reads.

(Trace Event Format, Google, 2016.) Each worker is a process. Its lanes show its steps, its computing, its communication
(in several lanes if it overlaps) and its waits; slices of a lane never overlap partially. Arrows connect the parts of
an exchange. Times are on the run's own clock, in microseconds with whole nanoseconds.
"""

import gzip
import json
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from math import inf, nextafter
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

FILE = "timeline.pt.trace.json.gz"  # the timeline's name in the folder of a run
MAX_EVENTS = 50_000  # the limit per run, including the events that name workers and lanes
# the categories of slices, and lane names
STEP = "step"
COMPUTE = "compute"
COMMUNICATION = "communication"
WAIT = "wait"
LANES = (STEP, COMPUTE, COMMUNICATION, WAIT)  # the lanes from top to bottom
MEETING, LOCK, IDLE, PAUSE = "wait for a meeting", "wait for a lock", "idle", "pause"  # names of waits
DATA = "wait for data"

Event = dict[str, Any]  # keys of the format: "ph" type, "ts" start, "dur" duration, "pid" worker, "tid" lane


class Exchanged(NamedTuple):
    """A worker's part in a collective, or its side of a message. Times are in seconds.

    Args:
        name: the operation, such as "all_reduce" or "send".
        number: equal for all parts of one exchange.
        size_bytes: payload that this worker handed in; 0 if only others did.
        came_s: when this worker began to take part.
        begin_s: when the last worker began to take part, so that bytes could travel.
        end_s: when this worker's part was over.
        call: a description of the call, if known.
    """

    name: str
    number: int
    size_bytes: int
    came_s: float
    begin_s: float
    end_s: float
    call: str = ""


class Waited(NamedTuple):
    """An interval in which a worker waited for something other than a collective or a message, in seconds.

    Args:
        host_s: its length on the host's clock, if the run's own clock was stopped meanwhile.
    """

    name: str
    begin_s: float
    end_s: float
    host_s: float | None = None


@dataclass(frozen=True)
class WorkerTimeline:
    """The activities of one worker, in seconds of the run's own clock.

    Args:
        name: the worker's display name.
        steps_s: when it got each of its batches.
        computing_s: the intervals in which it computed, for each stream, shape (intervals, 2).
        finish_s: when the worker finished training.
        known_until_s: the time after which activities may be missing; infinite if none is.
    """

    name: str
    steps_s: Sequence[float]
    computing_s: Sequence[np.ndarray]
    exchanges: Sequence[Exchanged]
    waits: Sequence[Waited]
    finish_s: float
    known_until_s: float = inf


class Written(NamedTuple):
    """The number of events in a written timeline, and the second at which it is cut off; infinite if complete."""

    events: int
    until_s: float


def events_kept(num_workers: int) -> int:
    """Return how many events of a kind each worker of a run must store for its timeline.

    Each worker's share of `MAX_EVENTS` is halved, since nearly every such event is followed by a slice of computing.
    """
    return max(64, MAX_EVENTS // (2 * num_workers))


def write(path: Path, clock: str, workers: Mapping[int, WorkerTimeline]) -> Written:
    """Write the first `MAX_EVENTS` events of a run to a file.

    Args:
        clock: "wall" or "virtual".
        workers: the activities of each worker, by rank.
    """
    until_s = min([_find_cutoff_s(list(workers.values())), *(worker.known_until_s for worker in workers.values())])
    slices = [event for rank, worker in workers.items() for event in _make_slices(rank, worker, until_s)]
    # At equal times a send comes first, so that its arrow starts there. A longer slice precedes those within it.
    slices.sort(key=lambda event: (event["ts"], event["name"] != "send", -event["dur"]))
    names = [*_name_workers({rank: worker.name for rank, worker in workers.items()}), *_name_lanes(slices)]
    until_ns = until_s * 1e9  # the slices' times are whole nanoseconds until the loop below converts them
    room = max(0, MAX_EVENTS - len(names) - 1)  # one event is reserved for the mark at the end
    if len(slices) > room:
        until_ns = min(until_ns, slices[room]["ts"])
    slices = [event for event in slices if event["ts"] < until_ns]
    _connect_exchanges(slices)
    for event in slices:
        event["ts"] = microseconds(event["ts"])
        event["dur"] = microseconds(event["dur"])
    save(path, [*names, *slices, *_mark_end(until_ns, slices)], clock=clock)
    return Written(len(slices), until_ns / 1e9)


def save(path: Path, events: Sequence[Event], **about: str) -> None:
    """Write trace events to a gzipped JSON file; keyword arguments become further top-level keys."""
    text = json.dumps({"traceEvents": events, "displayTimeUnit": "ms", **about}, allow_nan=False)
    path.write_bytes(gzip.compress(text.encode(), compresslevel=4))


def microseconds(nanoseconds: int) -> float:
    """Convert nanoseconds to the microseconds of the trace event format.

    Readers multiply by 1000 and round down, so the result is never below the exact value.

    >>> microseconds(1001), int(microseconds(1001) * 1000), int(1.001 * 1000)
    (1.0010000000000001, 1001, 1000)
    """
    number = nanoseconds / 1000
    return number if int(number * 1000) == nanoseconds else nextafter(number, inf)


def merged(intervals: np.ndarray) -> np.ndarray:
    """Return the union of intervals as sorted, disjoint intervals, shape (intervals, 2).

    >>> merged(np.array([[4.0, 5.0], [1.0, 3.0], [2.0, 4.0], [6.0, 7.0]])).tolist()
    [[1.0, 5.0], [6.0, 7.0]]
    """
    if not len(intervals):
        return intervals.reshape(0, 2)
    begins, ends = intervals[np.argsort(intervals[:, 0], kind="stable")].T
    reached = np.maximum.accumulate(ends)  # the latest end so far
    starts_group = np.concatenate([[True], begins[1:] > reached[:-1]])  # a group is a series of overlapping intervals
    ends_group = np.concatenate([starts_group[1:], [True]])
    return np.column_stack([begins[starts_group], reached[ends_group]])


def exposed(intervals: Iterable[tuple[float, float]], busy: np.ndarray) -> Iterator[tuple[int, float, float]]:
    """Cut intervals down to their parts that are neither in `busy` nor in an earlier interval.

    Args:
        intervals: (begin, end), in the order of their begins. An interval without length is not cut.
        busy: disjoint intervals in order, as `merged` returns them.

    Yields:
        the index of an interval, and the begin and end of one of its exposed parts.

    >>> list(exposed([(0.0, 4.0), (3.0, 6.0)], np.array([[1.0, 2.0]])))
    [(0, 0.0, 1.0), (0, 2.0, 4.0), (1, 4.0, 6.0)]
    """
    gap_begins = [-inf, *busy[:, 1].tolist()]  # the gaps lie before, between and after the busy intervals
    gap_ends = [*busy[:, 0].tolist(), inf]
    free_s = -inf  # the latest end of the earlier intervals
    for index, (begin, end) in enumerate(intervals):
        if begin == end:
            yield index, begin, end
        begin = max(begin, free_s)
        gap = bisect_right(gap_ends, begin)  # the first gap that ends after `begin`
        while begin < end and gap < len(gap_ends) and gap_begins[gap] < end:
            yield index, max(begin, gap_begins[gap]), min(end, gap_ends[gap])
            gap += 1
        free_s = max(free_s, end)


def _find_cutoff_s(workers: Sequence[WorkerTimeline]) -> float:
    """Return the time in seconds by which more than `MAX_EVENTS` events have begun; infinite if that never happens."""
    begins_s: list[float] = []
    for worker in workers:
        begins_s.extend(worker.steps_s)
        begins_s.extend(exchange.begin_s for exchange in worker.exchanges)
    return float(np.partition(begins_s, MAX_EVENTS)[MAX_EVENTS]) if len(begins_s) > MAX_EVENTS else inf


def _make_slices(rank: int, worker: WorkerTimeline, until_s: float) -> Iterator[Event]:
    """Yield a worker's activities that began before `until_s`. Rows number the lanes of one category."""
    last_begin_s = worker.steps_s[-1] if len(worker.steps_s) else 0.0
    ends = [*worker.steps_s[1:], max(worker.finish_s, last_begin_s, 0.0)]  # a step ends where the next begins
    for step, (begin_s, end_s) in enumerate(zip(worker.steps_s, ends, strict=False)):
        if begin_s < until_s:
            yield _make_slice(rank, STEP, 0, f"step {step}", begin_s, end_s)
    streams = [merged(intervals[intervals[:, 0] < until_s]) for intervals in worker.computing_s]
    for row, intervals in enumerate(streams):
        for begin_s, end_s in intervals.tolist():
            yield _make_slice(rank, COMPUTE, row, "compute", begin_s, end_s)
    free_s_by_row: dict[int, float] = {}  # the time at which each communication lane is free again
    exchanges = [exchange for exchange in worker.exchanges if exchange.came_s < until_s]
    for exchange in sorted(exchanges, key=lambda exchange: exchange.begin_s):
        row = 0  # take the first lane that is free, or else a new one
        while row in free_s_by_row and free_s_by_row[row] > exchange.begin_s:
            row += 1
        free_s_by_row[row] = exchange.end_s
        details: Event = {"exchange": exchange.number, "bytes": exchange.size_bytes}
        if exchange.call:
            details["call"] = exchange.call
        yield _make_slice(rank, COMMUNICATION, row, exchange.name, exchange.begin_s, exchange.end_s) | {"args": details}
    yield from _make_wait_slices(rank, [wait for wait in worker.waits if wait.begin_s < until_s], exchanges, streams)


def _make_wait_slices(
    rank: int, other_waits: Sequence[Waited], exchanges: Sequence[Exchanged], streams: Sequence[np.ndarray]
) -> Iterator[Event]:
    """Yield the parts of a worker's waits in which it neither computed nor communicated."""
    travelling = np.array([(exchange.begin_s, exchange.end_s) for exchange in exchanges]).reshape(-1, 2)
    busy = merged(np.concatenate([*streams, travelling]))
    waits: list[tuple[Waited, Event]] = []
    for wait in other_waits:
        waits.append((wait, {} if wait.host_s is None else {"host_us": wait.host_s * 1e6}))
    for part in exchanges:
        if part.came_s < part.begin_s:
            wait = Waited(f"wait for {part.name}", part.came_s, part.begin_s)
            waits.append((wait, {"exchange": part.number, "bytes": part.size_bytes}))
    waits.sort(key=lambda pair: pair[0].begin_s)
    for index, begin_s, end_s in exposed([(wait.begin_s, wait.end_s) for wait, _ in waits], busy):
        wait, details = waits[index]
        yield _make_slice(rank, WAIT, 0, wait.name, begin_s, end_s) | ({"args": details} if details else {})


def _make_slice(rank: int, category: str, row: int, name: str, begin_s: float, end_s: float) -> Event:
    begin = max(0, round(begin_s * 1e9))
    end = max(0, round(end_s * 1e9))
    lane = (category, row)  # `_name_lanes` replaces this by a thread id; "ph": "X" below is the format's slice
    return {"ph": "X", "cat": category, "name": name, "pid": rank, "tid": lane, "ts": begin, "dur": end - begin}


def _connect_exchanges(slices: Sequence[Event]) -> None:
    """Add each exchange's size to its slices, and draw an arrow from each slice to the next."""
    exchanges: dict[int, list[Event]] = {}
    for event in slices:
        if "exchange" in event.get("args", ()):
            exchanges.setdefault(event["args"]["exchange"], []).append(event)
    for number, parts in exchanges.items():
        size_bytes = max(part["args"]["bytes"] for part in parts)  # a worker that only receives has recorded 0
        travelling = [part for part in parts if part["cat"] == COMMUNICATION]
        for part in parts:
            part["args"] = part["args"] | {"bytes": size_bytes}
        for earlier, later in pairwise(travelling):
            earlier |= {"bind_id": number, "flow_out": True}
            later |= {"bind_id": number, "flow_in": True}


def _name_workers(names: Mapping[int, str]) -> Iterator[Event]:
    for rank, name in names.items():
        yield {"ph": "M", "name": "process_name", "pid": rank, "args": {"name": name}}
        yield {"ph": "M", "name": "process_sort_index", "pid": rank, "args": {"sort_index": rank}}


def _name_lanes(slices: Iterable[Event]) -> Iterator[Event]:
    """Replace each slice's "tid", a (category, row), by a thread id. Yield the events that name and order the lanes."""
    lanes = set()
    for event in slices:
        category, row = event["tid"]
        lanes.add((event["pid"], LANES.index(category), row))  # these tuples sort the lanes from top to bottom
    first_id = 1 + max((rank for rank, _, _ in lanes), default=0)  # thread ids lie above all process ids
    thread_ids = {}
    for thread_id, (rank, category_index, row) in enumerate(sorted(lanes), start=first_id):
        category = LANES[category_index]
        thread_ids[rank, (category, row)] = thread_id
        metadata = {"ph": "M", "pid": rank, "tid": thread_id}
        yield metadata | {"name": "thread_name", "args": {"name": f"{category} {row + 1}" if row else category}}
        yield metadata | {"name": "thread_sort_index", "args": {"sort_index": thread_id}}
    for event in slices:
        event["tid"] = thread_ids[event["pid"], event["tid"]]


def _mark_end(until_ns: float, slices: Sequence[Event]) -> Iterator[Event]:
    """Yield a mark at the end of an incomplete timeline."""
    if until_ns < inf and slices:
        message = f"the timeline ends here: it has the first {MAX_EVENTS} events at most"
        mark: Event = {"ph": "i", "s": "g", "name": message}  # an instant event whose scope is global
        yield mark | {"pid": slices[0]["pid"], "tid": slices[0]["tid"], "ts": microseconds(round(until_ns))}
