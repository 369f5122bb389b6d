"""Writes the timeline of a simulated run, from the accounts of its ranks."""

from collections.abc import Callable, Sequence
from math import inf
from pathlib import Path

from hardware.simulated.devices.account import Account
from hardware.timeline import WorkerTimeline, Written
from hardware.timeline import write as write_workers


def write(
    path: Path,
    accounts: Sequence[Account],
    ranks: Sequence[int] | None = None,
    name_of: Callable[[int], str] = "rank {}".format,
) -> Written:
    """Write the timeline of ranks to a file; see `hardware.timeline.write`.

    Args:
        ranks: the ranks of the accounts; None for 0, 1, 2, ...
        name_of: returns the display name of a rank.
    """
    by_rank = zip(range(len(accounts)) if ranks is None else ranks, accounts, strict=True)
    return write_workers(path, "virtual", {rank: _build_timeline(name_of(rank), account) for rank, account in by_rank})


def workers_of(accounts: Sequence[Account]) -> dict[int, WorkerTimeline]:
    """Return the timelines of ranks 0, 1, 2, ..., which unlike accounts can be pickled."""
    return {rank: _build_timeline(f"rank {rank}", account) for rank, account in enumerate(accounts)}


def _build_timeline(name: str, account: Account) -> WorkerTimeline:
    origin_s = account.origin_s
    # A device that failed never reached some steps.
    steps_s = [step.at_s - origin_s for step in account.steps if step.at_s < inf]
    computing_s = [account.clip_to_run(stream) for stream in account.streams]
    exchanges = [
        exchange._replace(
            came_s=exchange.came_s - origin_s, begin_s=exchange.begin_s - origin_s, end_s=exchange.end_s - origin_s
        )
        for exchange in account.exchanges
    ]
    waits = [wait._replace(begin_s=wait.begin_s - origin_s, end_s=wait.end_s - origin_s) for wait in account.waits]
    event_times_s = ([exchange.end_s for exchange in exchanges], [wait.end_s for wait in waits], steps_s)
    last_times_s = [times_s[-1] for times_s in event_times_s if times_s]
    computing_ends_s = [float(intervals[:, 1].max()) for intervals in computing_s if len(intervals)]
    # A list that has reached `events_kept` lacks all later events.
    cut_off_s = [times_s[-1] for times_s in event_times_s if len(times_s) == account.events_kept]
    return WorkerTimeline(
        name=name,
        steps_s=steps_s,
        computing_s=computing_s,
        exchanges=exchanges,
        waits=waits,
        finish_s=max([0.0, *last_times_s, *computing_ends_s]),
        known_until_s=min(cut_off_s, default=inf),
    )
