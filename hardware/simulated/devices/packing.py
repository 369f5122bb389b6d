"""Keeps the account of a long simulated run small, without changing the seconds of any activity.

    computing       ##  ##  ##  ##      ->      ########
    communicating    ##  ##  ##  ##                 ########

Old intervals are moved together, so that each combination of activities keeps its total time. Nothing moves across the
begin or the end of an exchange whose overlap with computing may still be asked for. Such a time is called a cut.
"""

from collections.abc import Callable, Sequence
from math import inf

import numpy as np

from hardware.simulated.communication.exchange import ExchangePart
from hardware.simulated.devices.device import Device
from hardware.simulated.devices.streams import StreamDevice
from hardware.simulated.engine.engine import Engine

EVENTS = 2048  # the batches and exchanges of a rank from one packing to the next; the latest ones stay in their places
MOST_UNWAITED = 256  # the most old exchanges that may still be waited for; DDP never waits for its own in Python


class Packer:
    """Packs the account of one device from time to time, except for the beginning that the timeline shows.

    Args:
        find_span_s: returns the times between which intervals may move now.
    """

    def __init__(
        self, device: Device, engine: Engine, find_span_s: Callable[[], tuple[float, float]] = lambda: (0.0, inf)
    ) -> None:
        self._find_span_s = find_span_s
        self._device = device
        self._engine = engine
        self._open: dict[int, ExchangePart] = {}  # the exchanges that have not ended, by number
        self._unwaited: dict[int, tuple[float, float]] = {}  # begin and end of those that nothing has waited for
        self._num_events = 0
        self._old_s = 0.0  # the host's time at the last packing

    def watch_exchange(self, part: ExchangePart, block: Callable[[float], None]) -> Callable[[float], None]:
        """Keep the times of an exchange valid until it has ended and was waited for; return `block`, wrapped."""
        self.count_event()
        number = self._num_events
        self._open[number] = part
        self._unwaited[number] = inf, inf

        def note_end() -> None:
            ended = self._open.pop(number)
            if number in self._unwaited:
                self._unwaited[number] = ended.began_s, ended.ended.at_s

        def wait(timeout_s: float) -> None:
            block(timeout_s)
            self._unwaited.pop(number, None)

        part.ended.then(note_end)
        return wait

    def count_event(self) -> None:
        """Count a batch or an exchange, and pack if that is due."""
        self._num_events += 1
        account = self._device.account
        if self._num_events % EVENTS or max(len(account.steps), len(account.exchanges)) < account.events_kept:
            return
        if account.packed_from_s < inf:  # the end of the timeline is known, and packing begins there
            self._pack_until(self._old_s)
        elif account.steps and account.steps[-1].at_s == inf:
            return  # the device has not reached the last step of the timeline
        else:  # the timeline is full now, so record where it ends
            ends_s = [step.at_s for step in account.steps[-1:]]
            ends_s += [exchange.end_s for exchange in account.exchanges[-1:]]
            account.packed_from_s = max(ends_s)
        self._old_s = self._engine.current.local_s

    def _pack_until(self, end_s: float) -> None:
        """Pack the intervals before `end_s`, with a cut at both ends of each span that may still be asked for."""
        account = self._device.account
        first_s, last_s = self._find_span_s()
        begin_s = max(account.packed_from_s, first_s)
        end_s = min(end_s, last_s)
        if end_s <= begin_s:
            return
        spans_s = [(begin_s, end_s), (account.origin_s, end_s)]
        old = [number for number, span_s in self._unwaited.items() if span_s[1] < end_s]
        for number in old[:-MOST_UNWAITED]:
            del self._unwaited[number]
        spans_s += [*self._unwaited.values(), *((part.began_s, inf) for part in self._open.values())]
        if isinstance(self._device, StreamDevice):
            _forget_collectives(self._device, end_s)
            spans_s += self._device.collectives
        cuts_s = np.unique(np.clip(spans_s, begin_s, end_s))
        activities = [*account.streams, account.communicating, account.issuing, account.waiting]
        packed = pack_intervals([activity.until(end_s) for activity in activities], cuts_s)
        for activity, intervals in zip(activities, packed, strict=True):
            activity.replace_between(begin_s, end_s, intervals)


def pack_intervals(activities: Sequence[np.ndarray], cuts_s: np.ndarray) -> list[np.ndarray]:
    """Return few intervals for each activity, in which every combination lasts as long as before between any two cuts.

    >>> computing = np.array([[0.0, 2.0], [4.0, 6.0]])
    >>> [each.tolist() for each in pack_intervals([computing, computing + 1], np.array([0.0, 8.0]))]
    [[[2.0, 4.0], [6.0, 8.0]], [[4.0, 6.0], [6.0, 8.0]]]
    """
    clipped = [np.clip(intervals[intervals[:, 1] > cuts_s[0]], cuts_s[0], cuts_s[-1]) for intervals in activities]
    # The edges divide time into pieces in which no activity begins or ends.
    edges_s = np.unique(np.concatenate([cuts_s, *(intervals.ravel() for intervals in clipped)]))
    begins_s = edges_s[:-1]

    def count_passed(times_s: np.ndarray) -> np.ndarray:
        return np.searchsorted(np.sort(times_s), begins_s, side="right")  # for each piece, the times up to its begin

    is_active = [count_passed(intervals[:, 0]) > count_passed(intervals[:, 1]) for intervals in clipped]
    # Sort the pieces between edges by cut, then by their activities, and merge the equal ones.
    kinds = np.array([*is_active, count_passed(cuts_s)])  # (activities + 1, pieces)
    order = np.lexsort(kinds)
    kinds = kinds[:, order]
    firsts = np.flatnonzero(np.append(True, np.diff(kinds).any(axis=0)))  # the first piece of each run of equal ones
    lengths_s = np.add.reduceat(np.diff(edges_s)[order], firsts)
    moved_s = np.minimum(cuts_s[0] + np.append(0.0, np.cumsum(lengths_s)), cuts_s[-1])  # the new edges
    pieces = np.column_stack([moved_s[:-1], moved_s[1:]])
    return [pieces[row[firsts] > 0] for row in kinds[:-1]]


def _forget_collectives(device: StreamDevice, end_s: float) -> None:
    """Drop the oldest collectives that have ended by `end_s`, up to one whose slowdown a stream has yet to pay."""
    count = 0
    for span_s in device.collectives:
        owing = (stream for stream in device.all_streams if stream.made_up <= count)
        if span_s[1] > end_s or any(stream.computing.within(*span_s) for stream in owing):
            break
        count += 1
    del device.collectives[:count]
    for stream in device.all_streams:
        stream.made_up = max(0, stream.made_up - count)
