"""Barriers and locks in virtual time. Neither uses the network."""

import heapq
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import count

from hardware.simulated.engine.activity import Aborted, Activity, Died, Signal
from hardware.simulated.engine.engine import POLL_S, Engine

FREE_TAKES = 100  # free lock acquisitions per virtual instant; further ones count as polling, which takes time


class Meeting:
    """A reusable barrier of all workers of a run. Only the wait for the last worker costs time."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._here: list[int] = []
        self._all_here = Signal()

    def meet(self, rank: int, num_workers: int) -> None:
        """Wait until all workers, ranks 0 to `num_workers` - 1, have called this method."""
        self._engine.sync()
        arrived = self._here  # the last worker resets both attributes for the next use, so keep those of this use
        all_arrived = self._all_here
        arrived.append(rank)
        if len(arrived) == num_workers:
            self._here, self._all_here = [], Signal()
            self._engine.happen(all_arrived)
        self._engine.wait(all_arrived, partial(self._describe_wait, arrived, num_workers))

    def _describe_wait(self, arrived: list[int], num_workers: int) -> str:
        return f"a barrier, which ranks {sorted(set(range(num_workers)) - set(arrived))} have not reached"


@dataclass
class _Lock:
    """A lock, its holder and its queue.

    Args:
        holder: the rank that holds the lock, or None.
        last: the rank that held it last, and whose core therefore has the lock's memory in its cache.
        queue: a heap of the waiting activities: when they came, rank, sequence, and the signal that wakes them.
    """

    holder: int | None = None
    last: int | None = None
    queue: list[tuple[float, int, int, Signal]] = field(default_factory=list)


class FifoLocks:
    """The locks of a run. Activities get a lock in the order of arrival; ties go to the lowest rank.

    Args:
        transfer_s: returns the seconds that a rank needs to fetch a cache line that another rank has written.
    """

    def __init__(self, engine: Engine, transfer_s: Callable[[int, int], float]) -> None:
        self._engine = engine
        self._transfer_s = transfer_s
        self._locks: dict[str, _Lock] = {}
        # each activity's time of its last acquisition, and the number of acquisitions at that time
        self._takes: dict[Activity, tuple[float, int]] = {}
        self._sequence = count()

    @contextmanager
    def held(self, name: str, rank: int, charge: Callable[[float], None]) -> Iterator[None]:
        """Let the current activity, which belongs to `rank`, hold a lock in this block.

        Args:
            charge: charges seconds to the rank.
        """
        lock = self._locks.setdefault(name, _Lock())
        self._poll()
        self._acquire(lock, name, rank)
        if lock.last not in (None, rank):  # the lock's cache line has to come from the rank that held it last
            charge(self._transfer_s(rank, lock.last))
        lock.last = rank
        try:
            yield
        except Aborted, Died:
            raise  # a rank that has died does not release its locks
        except BaseException:
            self._release(lock)
            raise
        self._release(lock)

    def _poll(self) -> None:
        """Charge `POLL_S` after `FREE_TAKES` acquisitions at one instant, so that a polling loop lets others go on."""
        activity = self._engine.current
        previous_s, takes_at_instant = self._takes.get(activity, (0.0, 0))
        takes_at_instant = takes_at_instant + 1 if activity.now() == previous_s else 1
        if takes_at_instant > FREE_TAKES:
            activity.charge(POLL_S)
        self._takes[activity] = activity.local_s, takes_at_instant

    def _acquire(self, lock: _Lock, name: str, rank: int) -> None:
        self._engine.sync()
        if lock.holder is None:
            lock.holder = rank
            return
        granted = Signal()  # happens when `_release` has made this rank the holder
        waiter = self._engine.current.local_s, rank, next(self._sequence), granted
        heapq.heappush(lock.queue, waiter)
        try:
            self._engine.wait(granted, lambda: f"lock {name!r}, which rank {lock.holder} holds")
        except Died:  # a rank that dies in the queue gives up its place
            if waiter in lock.queue:
                lock.queue.remove(waiter)
                heapq.heapify(lock.queue)
            raise

    def _release(self, lock: _Lock) -> None:
        self._engine.sync()
        lock.holder = None
        if lock.queue:
            _, lock.holder, _, granted = heapq.heappop(lock.queue)
            self._engine.happen(granted)
