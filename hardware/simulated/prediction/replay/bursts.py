"""Evaluates a stretch of a tape, a *burst*, as one task of a stream: one loop with the rules of devices/streams.py.

Operators that follow each other are one interval of computing if the host has issued each of them before the device
is ready for it. Collectives in a burst take the time that they take on idle links; links.py checks this later.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from typing import Any, NamedTuple

from hardware.simulated.devices.streams import DeviceStream
from hardware.simulated.prediction.replay.links import LoneCollective
from hardware.simulated.prediction.replay.tape import Charge, Entry, StartCollective, TapedCollective, Wait
from hardware.timeline import Exchanged


class _OperatorRun(NamedTuple):
    """Successive operators. Times of issue count from the host's time at the beginning of the burst.

    Args:
        ready_s: if the device is busy until then, it never waits for the host.
        operators: when each is issued, and how long it runs.
    """

    ready_s: float
    total_s: float
    operators: list[tuple[float, float]]


class _CallOrWait(NamedTuple):
    """The call of a collective. If `alone` is None, it is the wait for that collective instead."""

    issued_s: float
    collective: TapedCollective
    alone: LoneCollective | None


class Burst:
    """Operators and collectives on one stream.

    Args:
        launch_s: seconds in which the host issues a collective.
        alone: returns the time and the links of a collective if nothing else uses these links.

    Attributes:
        host_s: the seconds in which the host issues all of it.
        counts: how often each collective occurs in the burst.
        sent_bytes: the payload of all its collectives.
    """

    def __init__(
        self, entries: Sequence[Entry], launch_s: float, alone: Callable[[TapedCollective], LoneCollective | None]
    ) -> None:
        self.stream = entries[0].stream
        self.host_s = 0.0
        self.sent_bytes = 0
        self.counts: Counter[LoneCollective] = Counter()
        self._steps: list[_OperatorRun | _CallOrWait] = []
        self._sizes: dict[TapedCollective, tuple[int, str]] = {}  # the sent bytes and the description of each
        for is_charge, group in groupby(entries, lambda entry: isinstance(entry, Charge)):
            stretch = list(group)
            if is_charge:
                self._steps.append(self._add_operators(stretch))
            else:
                self._steps += self._add_exchanges(stretch, launch_s, alone)

    def _add_operators(self, charges: list[Any]) -> _OperatorRun:
        """Advance `host_s` by the launches of successive operators, and return these as one step."""
        ready_s = 0.0
        total_s = 0.0
        operators = []
        for _, launch_s, run_s in charges:
            self.host_s += launch_s
            if run_s:
                ready_s, total_s = max(ready_s, self.host_s - total_s), total_s + run_s
                operators.append((self.host_s, run_s))
        return _OperatorRun(ready_s, total_s, operators)

    def _add_exchanges(
        self, entries: list[Any], launch_s: float, alone: Callable[[TapedCollective], LoneCollective | None]
    ) -> Iterator[_CallOrWait]:
        for entry in entries:
            collective = entry.collective
            timing = None
            if isinstance(entry, StartCollective):
                timing = alone(collective)
                assert timing is not None
                if collective not in self._sizes:
                    self._sizes[collective] = collective.call.sent_bytes, str(collective.call)
                self.host_s += launch_s
                self.sent_bytes += self._sizes[collective][0]
                self.counts[timing] += 1
            yield _CallOrWait(self.host_s, collective, timing)

    def evaluate(self, stream: DeviceStream, host_s: float, numbers: Iterator[int]) -> None:
        """Advance a stream by this burst, which the host began to issue at `host_s`.

        Args:
            numbers: the numbers of exchanges in a timeline.
        """
        device = stream.device
        computed = stream.computing.add
        account = device.account
        ends_s = dict[TapedCollective, float]()
        lane_s = 0.0  # the end of the last collective, before which the next one cannot begin
        other_streams = [other for other in device.kernels._streams if other is not stream]
        device.kernels._streams[stream] = None  # an ordered set, in which other streams' kernels look for this one
        for step in self._steps:
            if isinstance(step, _OperatorRun):
                end_s = stream.end_s
                is_alone = not other_streams or all([other.end_s <= end_s for other in other_streams])
                if step.total_s and is_alone and end_s >= host_s + step.ready_s:  # the operators run without a gap
                    stream.end_s = end_s + step.total_s
                    computed(end_s, stream.end_s)
                    continue
                for issued_s, run_s in step.operators:
                    begin_s = max(end_s, host_s + issued_s)
                    delay_s = 0.0 if is_alone else device.kernels.delay_s(stream, begin_s, run_s)
                    stream.end_s = end_s = begin_s + run_s + delay_s
                    computed(begin_s, end_s)
                continue
            issued_s, collective, alone = step
            now_s = max(stream.end_s, host_s + issued_s)
            if alone is None:  # the wait for a collective, and not its call
                stream.behind_s = max(stream.behind_s, end_s := ends_s[collective])
                stream._add_lost_time()
                stream._record_wait(max(stream.end_s, now_s), end_s)
                continue
            begin_s = max(now_s, lane_s)
            ends_s[collective] = lane_s = begin_s + alone.taken_s
            account.communicating.add(begin_s, lane_s)
            if device.share and collective.call.targets is None:
                device.collectives.append((begin_s, lane_s))
            if len(account.exchanges) < account.events_kept:
                size_bytes, words = self._sizes[collective]
                times = begin_s, begin_s, lane_s
                account.exchanges.append(Exchanged(collective.kind, next(numbers), size_bytes, *times, words))


def compiled(
    entries: Sequence[Entry], launch_s: float, alone: Callable[[TapedCollective], LoneCollective | None] | None
) -> list[Burst | Entry]:
    """Return the entries, with each stretch of one stream's work that a burst can hold replaced by a burst.

    Args:
        alone: as in `Burst`; None to keep all collectives out of bursts.
    """
    kinds = (Charge, StartCollective, Wait) if alone is not None and _are_alone(entries, alone) else (Charge,)
    compiled_entries: list[Burst | Entry] = []
    for (fits, _), group in groupby(entries, lambda entry: (isinstance(entry, kinds), entry.stream)):
        stretch = list(group)
        if fits:
            compiled_entries.append(Burst(stretch, launch_s, alone or (lambda _: None)))
        else:
            compiled_entries += stretch
    return compiled_entries


def _is_computing(entry: Entry) -> bool:
    return isinstance(entry, Charge) and entry.run_s > 0


def _are_alone(entries: Sequence[Entry], alone: Callable[[TapedCollective], LoneCollective | None]) -> bool:
    """Return whether one stream does all the work, with one group at a time, and no event lies inside a collective."""
    collectives = {entry.collective for entry in entries if isinstance(entry, StartCollective)}
    busy_streams = {
        entry.stream for entry in entries if isinstance(entry, StartCollective | Wait) or _is_computing(entry)
    }
    if not collectives or len(busy_streams) > 1:
        return False
    pending: set[TapedCollective] = set()
    for entry in entries:
        if isinstance(entry, StartCollective):
            if any(collective.group != entry.collective.group for collective in pending):
                return False
            pending.add(entry.collective)
        elif isinstance(entry, Wait):
            if entry.collective not in pending:
                return False
            pending.remove(entry.collective)
        elif pending and not (isinstance(entry, Charge) and entry.stream in busy_streams):
            return False
    return all(alone(collective) is not None for collective in collectives)
