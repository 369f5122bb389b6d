"""`worker.presence`: workers that leave and return, at the times that `faults.availability` gives.

This models announced absence, without crashes or their detection. No process ends, and all workers know the timetable.
A batch that has begun is finished. Before its next batch an absent worker waits, which counts as idle time.

    asynchronous  The others take its batches. Its wait ends when a checkpoint is due, or no batch is left for it.
    synchronous   The others wait for it in their next exchange. Its step has begun, so a checkpoint by the clock comes
                  after that step. Only if the run ends, as by `budget.seconds`, does it take the step while absent.
"""

import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import override

from harness.core.contract.place import Place
from harness.core.program.attendance import Attendance
from harness.core.program.program import Program
from harness.core.worker.observing.observer import Observer
from harness.core.worker.samples.lockstep import Lockstep
from harness.core.worker.samples.pool import WorkerPool
from harness.core.worker.saving.state import State
from harness.errors import UserError

TICK_S = 1e-6  # the resolution of a timetable


class Presence:
    """Says when workers are absent, and makes this one wait meanwhile. Without a timetable all are always present.

    Attributes:
        has_returned: whether the worker of an asynchronous algorithm has been absent since its previous batch, so that
            its weights are old. It is equal on all workers of a replica, and true at the first batch after a resume.
    """

    def __init__(self) -> None:
        self.has_returned = False

    def is_present(self, rank: int) -> bool:
        """Return whether the timetable has a worker present now."""
        return True

    def must_leave(self) -> bool:
        """Return whether this worker's replica is to be absent now. All workers of a replica call this together."""
        return False

    def _keep_in_lockstep(self, lockstep: Lockstep) -> None:
        """Let the workers of a replica be absent whenever one of them is."""

    def _wait_for_step(self) -> None:
        """Wait until this worker is present or the run ends, in a loop that no checkpoint can interrupt."""

    def _wait_for_claim(self, pool: WorkerPool, end: int, saves: bool) -> bool:
        """Wait until this worker's replica is present, or no batch is left. Return False if the interval ends first.

        Args:
            pool: the workers that can take this one's batches.
            end: no batch is left once the pool has dealt this many samples.
            saves: whether a checkpoint can be taken here.
        """
        return True

    def _begin_batch(self) -> None:
        """Set `has_returned` for the batch that an asynchronous worker has claimed."""

    def _wake_others(self) -> None:
        """Wake the absent workers, so that they check whether they are needed."""

    def _is_left_out(self) -> bool:
        """Return whether the last model of a run that has ended early is averaged without this worker's."""
        return False


class PresenceByTimetable(Presence):
    """The presence of a worker in a run with a timetable.

    An asynchronous worker is away from the moment it begins to wait until it is present and has work again. The run's
    counter "absent" has the number of workers that are away.
    """

    def __init__(self, place: Place, program: Program, timetable: Attendance, state: State, observer: Observer) -> None:
        super().__init__()
        self._place = place
        self._timetable = timetable
        self._state = state
        self._observer = observer
        self._num_workers = program.workers(place.num_workers)
        self._synchronous = program.algorithm.synchronous
        # Whether evaluations average the workers' own models, and so must leave out this one's while it is away.
        self._skips_points = program.algorithm.decentralised and not self._synchronous
        self._lockstep: Lockstep | None = None
        self._away_since_s: float | None = None  # the worker's clock when it began to wait; None unless it is away
        self._has_missed = state.is_resumed  # whether the next batch follows an absence
        self._present_until_s: dict[int, float] = {}  # the timetable's last answer for each rank
        self._announced_points = (0, 0)  # the result of `count_points` when this worker last woke the absent ones

    @override
    def is_present(self, rank: int) -> bool:
        now_s = self._read_run_s()
        if now_s >= self._present_until_s.get(rank, 0.0):
            self._present_until_s[rank] = self._timetable.find_leaving_s(rank, now_s)
        return now_s < self._present_until_s[rank]

    @override
    def must_leave(self) -> bool:
        return self._share_with_replica(not all(map(self.is_present, self._list_members())))

    @override
    def _keep_in_lockstep(self, lockstep: Lockstep) -> None:
        self._lockstep = lockstep

    @override
    def _wait_for_step(self) -> None:
        self._wait(self._place.rank, [self._place.rank], lambda: True, saves=False)

    @override
    def _wait_for_claim(self, pool: WorkerPool, end: int, saves: bool) -> bool:
        has_work = partial(pool.has_samples_before, end)
        if self._skips_points and self._announced_points != self._observer.count_points():
            self._announced_points = self._observer.count_points()
            self._wake_others()  # an evaluation must not wait for their return
        for rank in self._list_members():
            if not (self.is_present(rank) or self._wait(rank, pool.list_ranks(), has_work, saves)):
                return False
        if self._away_since_s is None:  # this worker has not been away
            return True
        if has_work():  # it returns to training
            self._skip_points(self._away_since_s, is_done=False)
            self._away_since_s = None
            self._place.add("absent", -1)
        else:
            self._skip_points(self._away_since_s, is_done=saves)  # a loop over epochs has more work in the next one
        return True

    @override
    def _begin_batch(self) -> None:
        self.has_returned = self._share_with_replica(self._has_missed)
        self._has_missed = False

    @override
    def _wake_others(self) -> None:
        self._place.wake_resting()

    @override
    def _is_left_out(self) -> bool:
        is_away = self._away_since_s is not None
        return self._skips_points and is_away and self._place.add("absent", 0) < self._num_workers

    def _wait(self, rank: int, pool_ranks: Sequence[int], has_work: Callable[[], bool], saves: bool) -> bool:
        """Wait until a worker is present or has no work left. Return False if the interval ends first.

        Raises:
            UserError: if no worker of the pool ever returns, and no time limit ends the run.
        """
        while not self.is_present(rank) and has_work():
            self._leave()
            left_s = self._state._find_rest_s(saves)  # the time until the interval ends
            if left_s <= 0:
                return False
            now_s = self._read_run_s()
            until_s = self._timetable.find_return_s(rank, now_s)
            if until_s == math.inf and not self._state._has_time_limit:
                until_s = self._timetable.find_last_s(pool_ranks)  # `rank` never returns, so wait for the others
                if until_s <= now_s:
                    raise UserError(
                        f"faults.availability has no worker to take the batches of worker {rank} after {now_s:.6g} s "
                        "of the run: give its file later intervals, or set faults.availability.repeat_s"
                    )
            self._place.rest(max(min(left_s, until_s - now_s), TICK_S))
        return True

    def _leave(self) -> None:
        """Record that an asynchronous worker is absent."""
        if self._synchronous:
            return
        if self._away_since_s is None:
            self._has_missed = True
            self._away_since_s = self._place.clock.now()
            self._place.add("absent", 1)
        self._skip_points(self._away_since_s, is_done=False)

    def _skip_points(self, away_since_s: float, is_done: bool) -> None:
        """Leave this worker's model out of the evaluation points so far or, if it is done, out of all."""
        if self._skips_points:
            self._observer.skip_points(away_since_s, math.inf if is_done else self._place.add("samples", 0))

    def _list_members(self) -> Sequence[int]:
        return [self._place.rank] if self._lockstep is None else self._lockstep.ranks

    def _share_with_replica(self, value: bool) -> bool:
        """Return the value of the replica's first worker, since the clocks of its workers differ."""
        if self._lockstep is None:
            return value
        if self._place.rank != self._lockstep.ranks[0]:
            return bool(self._lockstep.receive())
        self._lockstep.send(int(value))
        return value

    def _read_run_s(self) -> float:
        return self._state.start_s + self._place.clock.now()


def build_presence(place: Place, program: Program, state: State, observer: Observer) -> Presence:
    """Return the presence of a worker, by the run's timetable if it has one."""
    if program.timetable is None:
        return Presence()
    return PresenceByTimetable(place, program, program.timetable, state, observer)
