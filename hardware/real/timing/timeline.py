"""Writes the timeline of a real run from the events that its workers recorded; `breakdown.py` sums up the same events.

A worker computes while nothing blocks it: no exchange, no wait and no pause. If native kernels are timed, it computes
only inside the kernels. An exchange begins when the last participant has called it. For messages, the two sides are
matched: the n-th message that is sent on a route is the n-th that is received on it.
"""

from collections import Counter
from collections.abc import Hashable, Iterator, Sequence
from math import inf, isnan
from pathlib import Path

import numpy as np

from hardware.real.timing.breakdown import Ledger, Recorded
from hardware.real.timing.host_clock import RunClock
from hardware.real.timing.meter import ANYONE, STARTED, Call
from hardware.timeline import PAUSE, Exchanged, Waited, WorkerTimeline, Written, merged
from hardware.timeline import write as write_workers

NAMES = {  # the names of operations, by the library's name if that differs
    "allreduce": "all_reduce",
    "allreduce_coalesced": "all_reduce",
    "allgather": "all_gather",
    "allgather_coalesced": "all_gather",
    "_allgather_base": "all_gather",
    "all_gather_single_coalesced": "all_gather",
    "_reduce_scatter_base": "reduce_scatter",
    "reduce_scatter_single_coalesced": "reduce_scatter",
    "alltoall": "all_to_all",
    "alltoall_base": "all_to_all",
    "recv": "receive",
    "recv_anysource": "receive",
}


def write(path: Path, ledgers: Sequence[Ledger], clock: RunClock, names: Sequence[str]) -> Written:
    """Write the timeline of all ranks to a file; see `hardware.timeline.write`.

    `ledgers` and `names` are by rank. The ledgers have details, and their host times are of one clock.
    """
    ranks = [Recorded(ledger, clock) for ledger in ledgers]
    workers = zip(names, ranks, _match_exchanges(ranks), strict=True)
    return write_workers(path, "wall", {rank: _build_timeline(*worker) for rank, worker in enumerate(workers)})


def _build_timeline(name: str, recorded: Recorded, exchanges: Sequence[Exchanged]) -> WorkerTimeline:
    """Return one worker's steps, computing, exchanges and waits, on the run's clock."""
    details = recorded.ledger.details
    clock = recorded.clock
    assert details is not None
    pauses = clock.at(np.array(recorded.ledger.pauses).reshape(-1, 2))
    steps_s = clock.at(details.steps)
    computing = _find_unblocked(recorded, pauses) if details.kernels is None else clock.at(details.kernels)
    waits = [
        Waited(PAUSE, begin_s, end_s, host_s=host_end_s - host_begin_s)
        for (begin_s, end_s), (host_begin_s, host_end_s) in zip(pauses.tolist(), recorded.ledger.pauses, strict=True)
    ]
    waits += [Waited(kind, *wait) for kind, wait in zip(details.waits, recorded.waits.tolist(), strict=False)]
    return WorkerTimeline(
        name=name,
        steps_s=steps_s.tolist(),
        computing_s=[computing[computing[:, 0] < computing[:, 1]]],
        exchanges=exchanges,
        waits=waits,
        finish_s=recorded.finish_s,
        known_until_s=_find_known_until_s(recorded, steps_s, computing),
    )


def _find_unblocked(recorded: Recorded, pauses: np.ndarray) -> np.ndarray:
    """Return the intervals in which nothing blocked the worker, shape (intervals, 2)."""
    blocked = merged(np.concatenate([pauses, recorded.waits, recorded.in_operations]))
    begins_s = np.concatenate([[0.0], blocked[:, 1]])
    ends_s = np.concatenate([blocked[:, 0], [recorded.finish_s]])
    return np.column_stack([begins_s, ends_s])


def _find_known_until_s(recorded: Recorded, steps_s: np.ndarray, computing: np.ndarray) -> float:
    """Return the time up to which the worker's timeline is complete: the start of the first event that it lacks."""
    details = recorded.ledger.details
    assert details is not None
    # The timeline has only the first rows of each table, which `details` describes. Collect the starts of the others.
    lost_starts_s = [recorded.waits[len(details.waits) :, 0], recorded.messages[len(details.messages) :, STARTED]]
    lost_starts_s += [table[len(details.collectives[name]) :, STARTED] for name, table in recorded.collectives.items()]
    # At most `details.kept` steps and kernels have times. If a list is that long, later ones may be missing.
    capped_s = [steps_s] if details.kernels is None else [steps_s, computing[:, 0]]
    lost_starts_s += [times_s[-1:] for times_s in capped_s if len(times_s) == details.kept]
    if recorded.ledger.thinned is not None:
        lost_starts_s.append(recorded.clock.at(np.array([recorded.ledger.thinned.complete_until_s])))
    return min((float(times_s[0]) for times_s in lost_starts_s if len(times_s)), default=inf)


def _match_exchanges(ranks: Sequence[Recorded]) -> list[list[Exchanged]]:
    """Return each rank's collectives and messages, for the timeline."""
    parts = [list(_list_parts(rank, recorded)) for rank, recorded in enumerate(ranks)]
    numbers: dict[Hashable, int] = {}  # a serial number for each exchange, by its key
    last_s: dict[Hashable, float] = {}  # when its last participant called it
    for rank_parts in parts:
        for key, _, came_s, _ in rank_parts:
            numbers.setdefault(key, len(numbers))
            last_s[key] = max(came_s, last_s.get(key, -inf))

    def describe_part(key: Hashable, call: Call, came_s: float, end_s: float) -> Exchanged:
        return _describe_exchange(call, numbers[key], came_s, last_s[key], end_s)

    return [[describe_part(*part) for part in rank_parts] for rank_parts in parts]


def _describe_exchange(call: Call, number: int, came_s: float, last_s: float, end_s: float) -> Exchanged:
    """Return a rank's part in an exchange, which it called at `came_s` and the last participant called at `last_s`.

    A rank may be done before `last_s`. The root of a broadcast then counts as having waited, but a sender does not.
    """
    name, size_bytes, *route = call  # only a message has a route
    is_early_send = bool(route) and end_s <= last_s  # it has ended before its receive was called
    begin_s = came_s if is_early_send else min(last_s, end_s)
    return Exchanged(NAMES.get(name, str(name)), number, size_bytes, came_s, begin_s, end_s)


def _list_parts(rank: int, recorded: Recorded) -> Iterator[tuple[Hashable, Call, float, float]]:
    """Yield a rank's collectives and messages: a key common to all participants, the call, its begin and its end."""
    details = recorded.ledger.details
    assert details is not None
    for group, table in recorded.collectives.items():
        calls = details.collectives[group]
        for number, (call, times_s) in enumerate(zip(calls, table[: len(calls)].tolist(), strict=True)):
            yield (group, number), call, times_s[STARTED], _find_end_s(times_s)
    passed: Counter[Hashable] = Counter()  # the number of messages on each route so far
    for call, times_s in zip(details.messages, recorded.messages[: len(details.messages)].tolist(), strict=True):
        _, _, group, tag, source, target = call
        lone_receiver = rank if source == ANYONE else None  # keeps a receive from an unknown sender without a partner
        route = group, tag, source, target, lone_receiver
        yield (*route, passed[route]), call, times_s[STARTED], _find_end_s(times_s)
        passed[route] += 1


def _find_end_s(times_s: Sequence[float]) -> float:
    """Return when an operation completed, or when it released a worker that was waiting for it."""
    started_s, blocked_s, released_s, completed_s = times_s
    if isnan(completed_s):  # nan is a time that was not recorded, so use the latest one that was
        return started_s if isnan(released_s) else released_s
    was_worker_waiting = blocked_s < completed_s
    return released_s if was_worker_waiting else completed_s
