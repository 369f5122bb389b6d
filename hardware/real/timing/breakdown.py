"""Divides the workers' time into computing, communication, waiting for data and idleness, from recorded events.

All host times are of one monotonic clock, so the n-th collective of a group can be matched across its ranks: no data
can move before the last rank has called it. The time for which a worker is blocked in a collective is

    idle            before the last rank's call
    communication   after that call

Time for which a worker was not blocked, because it computed in the meantime, is neither: that communication is hidden.
A stall (`metered_work.py`) blocks the worker while an operation is pending. As in a simulation, a moment counts once,
however many operations are in flight.
A message is divided in the same way, at the call of its other side (`message_routes.py`). A wait for a barrier or a
lock is idleness.

A long run has kept only the events of some windows of time (`thinning.py`), whose shares then stand for the whole run.

Over NCCL, CUDA events tell when the computing stream waits. Waits of a `torch.Stream`, unlike a `torch.cuda.Stream`,
are not seen.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

import numpy as np

from hardware.base import WorkerReport
from hardware.real.timing.disturbance import CoreUsage
from hardware.real.timing.host_clock import RunClock
from hardware.real.timing.message_routes import MessageRoutes, find_partner_calls
from hardware.real.timing.meter import BLOCKED, COMPLETED, RELEASED, STALLS, STARTED, Call
from hardware.real.timing.thinning import Thinned, list_windows
from hardware.timeline import merged
from harness.core.contract.observation import Observation
from harness.core.program.program import Program


@dataclass(frozen=True)
class Details:
    """The events that a worker recorded only for the run's timeline: the first events of each kind.

    Args:
        kept: the limit on the number of events of each kind.
        steps: host times at which the worker received its batches, in seconds.
        kernels: host times of begin and end of its native kernels, shape (calls, 2); None if these are not timed.
        collectives, messages: the first operations of each log, see `meter.Log`.
        waits: the names of its first waits.
    """

    kept: int
    steps: np.ndarray
    kernels: np.ndarray | None
    collectives: Mapping[str, Sequence[Call]]
    messages: Sequence[Call]
    waits: Sequence[str]


@dataclass(frozen=True)
class Ledger:
    """The times that one worker recorded: host times in seconds.

    Args:
        finish_s: when the worker returned from `train`.
        busy_s: CPU seconds of its thread, or seconds in native kernels, without pauses but with the time of simulated
            slowdowns (`worker.timing.slowed`). Infinite on a CUDA device, where all time counts in which the
            worker is not blocked.
        pauses: (begin, end) of every interval in which its clock was paused.
        collectives: a table per group and one of stalls, see `meter.Log.table`.
        messages: the table of its point-to-point operations.
        waits: begin and end of its waits for a barrier, a lock or data, shape (waits, 2).
        sent_bytes: the payload that it sent.
        peak_bytes: its peak memory, or None if it cannot be measured per worker.
        device_peak_bytes: the peak memory of the tensors on its CUDA device, or None if it has none.
        details: the events for the run's timeline, or None if there is no timeline.
        cores: how its cores were used, or None if that is unknown.
        host_bytes: the part of `sent_bytes` that went from a GPU through the host.
        is_for_data: which of its waits were for data, shape (waits,); None if none was.
        thinned: which of its records `thinning.py` has kept, or None if they are complete.
        routes: the routes of its messages, or None if they are unknown.
        pauses_for_all: (begin, end) of those of its pauses that stopped the whole run, as a compilation does.
    """

    finish_s: float
    busy_s: float
    pauses: list[tuple[float, float]]
    collectives: dict[str, np.ndarray]
    messages: np.ndarray
    waits: np.ndarray
    sent_bytes: int
    peak_bytes: int | None
    device_peak_bytes: int | None = None
    details: Details | None = None
    cores: CoreUsage | None = None
    host_bytes: int = 0
    is_for_data: np.ndarray | None = None
    thinned: Thinned | None = None
    routes: MessageRoutes | None = None
    pauses_for_all: Sequence[tuple[float, float]] = ()


@dataclass(frozen=True)
class Breakdown:
    """The reports of all workers, the fraction of communication hidden behind computing, and the run's clock.

    The fraction is None if there is no communication.
    """

    workers: list[WorkerReport]
    overlap_frac: float | None
    clock: RunClock

    def on_its_clock(self, observations: Sequence[Observation]) -> list[Observation]:
        """Return the snapshots with their times converted from each worker's clock to the run's clock."""
        times_s = self.clock.at(np.array([snapshot.host_s for snapshot in observations]))
        return [replace(snapshot, time_s=float(time_s)) for snapshot, time_s in zip(observations, times_s, strict=True)]


def break_down(
    ledgers: Sequence[Ledger], start_s: float, shares: Sequence[float], stops: Sequence[tuple[float, float]] = ()
) -> Breakdown:
    """Divide each worker's time into activities, by matching the recorded events of all workers.

    Args:
        ledgers: the ledgers, by rank.
        start_s: the host time at which the run's clock started.
        shares: for each rank, the fraction of the run that its pauses delay; see `shares_of`.
        stops: the host times (begin, end) between which the whole run stood still.
    """
    # Put the events of all ranks on the run's clock. The stops count as pauses that delay the whole run.
    stops = [*stops, *(pause for ledger in ledgers for pause in ledger.pauses_for_all)]
    clock = RunClock(start_s, [*(ledger.pauses for ledger in ledgers), stops], [*shares, 1.0])
    periods_s = [ledger.thinned.period_s for ledger in ledgers if ledger.thinned]
    end_s = max(ledger.finish_s for ledger in ledgers)
    windows = clock.at(list_windows(max(periods_s), start_s, end_s)) if periods_s else None
    recordings = [Recorded(ledger, clock, windows) for ledger in ledgers]

    # Find when the last rank called each collective, and when the other side of each message was called.
    groups = {name for recorded in recordings for name in recorded.collectives}
    arrivals_by_group = {name: _find_last_arrivals(recordings, name) for name in groups}
    calls_s = [recorded.messages[:, STARTED] for recorded in recordings]
    partners_s = find_partner_calls([ledger.routes for ledger in ledgers], calls_s)

    # Report each rank. Communication in collectives is "exposed" while it blocks the rank, and otherwise hidden.
    exposed_s = total_s = 0.0
    reports = []
    for rank, recorded in enumerate(recordings):
        arrivals = {name: arrivals_by_group[name][rank] for name in recorded.collectives}
        _, comm_s = recorded.split(arrivals)
        exposed_s += comm_s
        total_s += recorded.communication_s(arrivals)
        reports.append(recorded.report(rank, arrivals, partners_s[rank]))
    overlap_frac = float(np.clip(1 - exposed_s / total_s, 0.0, 1.0)) if total_s > 0 else None
    return Breakdown(reports, overlap_frac, clock)


def shares_of(program: Program, num_ranks: int) -> list[float]:
    """Return for each rank the fraction of the run that its pauses delay.

    If rank 0 takes the snapshots for all workers in lockstep, they all wait for its pauses. Otherwise each worker's
    pause delays its own part of the work: workers that pause after the same step lose that time once, even if one is
    ahead of the others. All workers wait for a server's pauses.
    """
    if program.algorithm.synchronous and not program.observes_own:
        return [1.0] + [0.0] * (num_ranks - 1)
    workers = program.workers(num_ranks)
    return [1.0 / workers] * workers + [1.0] * (num_ranks - workers)


class Recorded:
    """One worker's recorded events on the run's own clock.

    A table has a row for each operation, and the columns STARTED, BLOCKED, RELEASED and COMPLETED. A time is nan if it
    was not recorded. BLOCKED is infinite, and so after RELEASED, if computing went on meanwhile (`meter.ASIDE`).
    The argument `arrivals` of the methods has, by group, the time at which the last rank called each collective.

    Args:
        windows: the intervals in which the events of all ranks are complete; None if they are at all times.
    """

    def __init__(self, ledger: Ledger, clock: RunClock, windows: np.ndarray | None = None) -> None:
        self.ledger = ledger
        self.clock = clock
        self.finish_s = float(clock.at(np.array(ledger.finish_s)))
        self._windows = None if windows is None else _unite([np.clip(windows, 0.0, self.finish_s)])
        begins_s, ends_s = clock.at(np.array(ledger.pauses).reshape(-1, 2)).T
        # the part of this worker's pauses in which the run's clock kept running
        self.paused_s = float((ends_s - begins_s).sum())
        self.messages = clock.at(ledger.messages)
        self.waits = clock.at(ledger.waits)
        self.collectives = {name: clock.at(table) for name, table in ledger.collectives.items()}
        self.stalls = self.collectives.pop(STALLS, np.zeros((0, 4)))[:, [BLOCKED, RELEASED]]
        tables = [*self.collectives.values(), self.messages]
        times_s = [table[:, [STARTED, RELEASED, COMPLETED]].ravel() for table in tables]
        self.events = np.unique(np.concatenate([[0.0], *times_s]))  # all recorded moments, sorted

    def report(self, rank: int, arrivals: dict[str, np.ndarray], partners_s: np.ndarray | None = None) -> WorkerReport:
        """Return a rank's seconds in each activity; in the remaining time the rank was neither busy nor blocked.

        Args:
            partners_s: when the other side of each message was called; None if that is unknown.
        """
        idle_s, comm_s = self.split(arrivals)

        # Waits for data have a share of their own. Waits for a barrier or a lock are idleness.
        waits_s = self._measure_lengths_s(self.waits)
        is_for_data = self.ledger.is_for_data
        data_s = 0.0 if is_for_data is None else float(waits_s[is_for_data].sum())
        idle_s += max(0.0, float(waits_s.sum()) - data_s)

        # A wait for a message is idleness until its other side is called, and communication afterwards.
        in_transfers = self.in_operations if partners_s is None else self._find_transfers(partners_s)
        messages_s = self._sum_lengths_s(in_transfers) - self._sum_lengths_s(self._in_collectives)
        blocked_s = self._sum_lengths_s(_unite([self.in_operations, self.waits]))
        idle_s += max(0.0, blocked_s - self._sum_lengths_s(_unite([in_transfers, self.waits])))
        comm_s = min(comm_s + max(0.0, messages_s), self.finish_s - idle_s - data_s)

        # Of the remaining time, only as much counts as computing as the worker was busy.
        compute_s = min(self.ledger.busy_s, max(0.0, self.finish_s - idle_s - data_s - comm_s - self.paused_s))
        return WorkerReport(
            rank, self.finish_s, compute_s, comm_s, idle_s,
            self.ledger.sent_bytes, self.ledger.peak_bytes, self.ledger.device_peak_bytes, data_s,
        )  # fmt: skip

    def split(self, arrivals: dict[str, np.ndarray]) -> tuple[float, float]:
        """Return the seconds blocked in collectives before the last rank's call (idle) and after it (communication)."""
        comm_s = self._sum_lengths_s(_intersect(self._in_collectives, self._find_communication(arrivals)))
        return max(0.0, self._sum_lengths_s(self._in_collectives) - comm_s), comm_s

    def communication_s(self, arrivals: dict[str, np.ndarray]) -> float:
        """Return the seconds for which collectives were in flight after the last rank's call, overlapped or not."""
        return self._sum_lengths_s(self._find_communication(arrivals))

    def list_numbers(self, group: str) -> np.ndarray:
        """Return the number of the collective in each row of a group's table."""
        thinned = self.ledger.thinned
        return np.arange(len(self.collectives[group])) if thinned is None else thinned.numbers[group]

    def blocked(self, table: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the times at which each operation started and stopped blocking the worker.

        An operation has no BLOCKED time if C++ waited for it, as for DDP's broadcasts. That wait is taken to begin at
        the worker's last recorded event before the end of the operation.
        """
        # Without a recorded release, the block ends when the operation has completed, or else at its start.
        completed_s = np.where(np.isnan(table[:, COMPLETED]), table[:, STARTED], table[:, COMPLETED])
        end_s = np.where(np.isnan(table[:, RELEASED]), completed_s, table[:, RELEASED])
        begin_s = table[:, BLOCKED].copy()
        is_unseen = np.isnan(begin_s)
        last_event = np.maximum(np.searchsorted(self.events, end_s[is_unseen]) - 1, 0)
        begin_s[is_unseen] = np.maximum(self.events[last_event], table[is_unseen, STARTED])
        return np.minimum(begin_s, end_s), end_s

    @cached_property
    def in_operations(self) -> np.ndarray:
        """The disjoint intervals in which collectives or messages blocked the worker, shape (intervals, 2)."""
        aside = self.messages[self.messages[:, BLOCKED] > self.messages[:, RELEASED]]  # these block only in stalls
        return _unite([self._in_collectives, np.column_stack(self.blocked(self.messages)), self._find_stalls(aside)])

    @cached_property
    def _in_collectives(self) -> np.ndarray:
        """The disjoint intervals in which the worker waited for a collective, or stalled while one was pending."""
        tables = self.collectives.values()
        waited_for = [np.column_stack(self.blocked(table)) for table in tables]
        stalled = [self._find_stalls(table) for table in tables]
        return _unite(waited_for + stalled)

    def _find_transfers(self, partners_s: np.ndarray) -> np.ndarray:
        """Return `in_operations` without the waits for a message whose other side had not been called."""
        begin_s, end_s = self.blocked(self.messages)
        # A send into a buffer ends before its receive begins, and waits for nobody. Lengths are 0 in a gap between two
        # windows, where the order of the two is unknown.
        is_buffered = self._measure_lengths_s(np.column_stack([end_s, partners_s])) > 0
        ready_s = np.where(is_buffered, -np.inf, partners_s)
        in_flight = self.messages.copy()
        in_flight[:, STARTED] = np.maximum(in_flight[:, STARTED], ready_s)
        aside = in_flight[self.messages[:, BLOCKED] > self.messages[:, RELEASED]]
        waited_for = np.column_stack([np.maximum(begin_s, ready_s), end_s])
        return _unite([self._in_collectives, waited_for, self._find_stalls(aside)])

    def _sum_lengths_s(self, intervals: np.ndarray) -> float:
        return float(self._measure_lengths_s(intervals).sum())

    def _measure_lengths_s(self, intervals: np.ndarray) -> np.ndarray:
        """Return the length of each interval. With windows, only the time in them counts, scaled to the whole run."""
        if self._windows is not None and len(self._windows):
            # Convert to a clock that stands still between the windows, and goes from 0 to `finish_s` within them.
            covered_s = np.append(0.0, np.cumsum(np.diff(self._windows)))
            at_edges_s = np.repeat(covered_s, 2)[1:-1] * (self.finish_s / covered_s[-1])  # at each begin and each end
            intervals = np.interp(intervals, self._windows.ravel(), at_edges_s)
        return intervals[:, 1] - intervals[:, 0]

    def _find_stalls(self, table: np.ndarray) -> np.ndarray:
        """Return the parts of the worker's stalls in which an operation of this table was pending."""
        pending = np.column_stack([table[:, STARTED], self._find_ends(table)])
        return _intersect(_unite([self.stalls]), _unite([pending]))

    def _find_ends(self, table: np.ndarray) -> np.ndarray:
        """Return when each operation completed. If one ran on without a recorded end, use the end of the next stall."""
        stalls_end_s = np.append(np.sort(self.stalls[:, 1]), np.nan)  # nan is for operations after the last stall
        next_stall_end_s = stalls_end_s[np.searchsorted(stalls_end_s[:-1], table[:, STARTED])]
        has_no_end = np.isnan(table[:, COMPLETED]) & ~np.isnan(table[:, BLOCKED])
        return np.where(has_no_end, next_stall_end_s, table[:, COMPLETED])

    def _find_communication(self, arrivals: dict[str, np.ndarray]) -> np.ndarray:
        """Return the intervals after the last rank's call in which a collective was in flight or was waited for."""
        parts = []
        for name, table in self.collectives.items():
            arrived_s = arrivals[name][: len(table)]
            begin_s, end_s = self.blocked(table)
            parts.append(np.column_stack([arrived_s, self._find_ends(table)]))
            parts.append(np.column_stack([np.maximum(arrived_s, begin_s), end_s]))
        return _unite(parts)


def _unite(parts: Sequence[np.ndarray]) -> np.ndarray:
    """Return the union of intervals, without those that are empty or unknown, shape (intervals, 2)."""
    intervals = np.concatenate([np.zeros((0, 2)), *parts])
    return merged(intervals[intervals[:, 0] < intervals[:, 1]])


def _intersect(first: np.ndarray, second: np.ndarray) -> np.ndarray:
    """Return the intersection of two results of `_unite`.

    >>> _intersect(np.array([[0.0, 2.0], [3.0, 6.0]]), np.array([[1.0, 4.0]])).tolist()
    [[1.0, 2.0], [3.0, 4.0]]
    """
    # With begins and ends sorted apart, two intervals overlap wherever begin n + 1 comes before end n.
    begins_s, ends_s = np.sort(np.concatenate([first, second]), axis=0).T
    return _unite([np.column_stack([begins_s[1:], ends_s[:-1]])])


def _find_last_arrivals(recordings: Sequence[Recorded], group: str) -> dict[int, np.ndarray]:
    """Return, by rank, when the last rank called each collective in that rank's table of a group.

    If thinning has dropped a rank's row, the rank's next row stands for it: both calls were in one gap between windows.
    """
    members = [rank for rank, recorded in enumerate(recordings) if group in recorded.collectives]
    numbers = {rank: recordings[rank].list_numbers(group) for rank in members}
    all_numbers = np.unique(np.concatenate(list(numbers.values())))
    arrivals = np.full(len(all_numbers), -np.inf)
    for rank, rank_numbers in numbers.items():
        # The appended -inf is for the collectives after the last one that this rank has recorded.
        starts = np.append(recordings[rank].collectives[group][:, STARTED], -np.inf)
        arrivals = np.maximum(arrivals, starts[np.searchsorted(rank_numbers, all_numbers)])
    return {rank: arrivals[np.searchsorted(all_numbers, rank_numbers)] for rank, rank_numbers in numbers.items()}
