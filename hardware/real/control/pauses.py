"""Stops real workers and their clock while the runner evaluates, so that evaluation does not compete with them.

    runner    raises the flag ... waits for the workers ... evaluates ... lowers the flag
    worker          ... step | sees it before its next batch, and sleeps | step ...

The flag is raised at an arbitrary moment, so workers in lockstep almost always stop before the same step. A rank that
is blocked instead, such as a server, loses no run time either: the run's clock stops once the last worker has stopped.
Threads in compiled code see the flag only when they return to Python, at the end of a "stretch" (`stretches.py`).

Asynchronous workers stop at different times. If they went on together, they would queue at their server for many steps.
So each of them sleeps for the same time, and they go on as far apart as they have stopped.
"""

import threading
import time
from collections.abc import Callable

from hardware.real.control.counters import Counters
from hardware.real.cores.segment import Segment
from harness.core.contract.monitor import Monitor
from harness.core.program.program import Program

LOOK_S = 0.25  # seconds between two calls of the monitor
WAIT_S = 0.005  # seconds between two checks whether the workers have stopped
SLEEP_S = 0.001  # seconds between a paused worker's checks whether it may continue
PATIENCE_S = 0.1  # the shortest wait for the other workers once one worker has stopped
# While asynchronous workers stop and go on one by one, their server has less load than usual. That lasts for the gap
# between their stops, so the next pause waits for a multiple of this gap.
GAPS_BETWEEN_PAUSES = 200
MAX_PAUSE_INTERVAL_S = 60.0  # the longest such wait
_IS_RAISED, _STOPPED_S, _PROBES_FROM = range(3)  # the positions of the values in a `PauseFlag`'s memory


def may_postpone_pauses(program: Program) -> bool:
    """Return whether the workers are asynchronous, and no evaluation in a pause can end their run."""
    ends_by_evaluation = program.ending is not None and program.ending.at_target
    return not program.algorithm.synchronous and not ends_by_evaluation


class PauseFlag:
    """A flag in shared memory that tells workers to pause, with the total length of their pauses so far."""

    def __init__(self, segment: Segment | None = None) -> None:
        self._segment = segment or Segment(24)  # three float64
        self._values = memoryview(self._segment.map()).cast("d")

    def __reduce__(self) -> tuple:
        return type(self), (self._segment,)

    @property
    def is_raised(self) -> bool:
        """Whether workers should stop."""
        return bool(self._values[_IS_RAISED])

    @property
    def probes_from(self) -> float:
        """The sample count from which probes (extra evaluations that locate the target's crossing) are still needed."""
        return self._values[_PROBES_FROM]

    @probes_from.setter  # the runner copies `Monitor.probes_from` here at the end of each pause
    def probes_from(self, samples: float) -> None:
        self._values[_PROBES_FROM] = samples

    def stopped_s(self) -> float:
        """Return the seconds for which the run's clock stood still in all pauses that have ended."""
        return self._values[_STOPPED_S]

    def raise_(self) -> None:
        """Ask the workers to stop."""
        self._values[_IS_RAISED] = 1.0

    def lower(self, stopped_s: float) -> None:
        """Let the workers continue, after a pause of `stopped_s` seconds."""
        self._values[_STOPPED_S] += stopped_s
        self._values[_IS_RAISED] = 0.0

    def wait(self, counters: Counters, look: Callable[[], None]) -> None:
        """Count this worker as paused, and sleep until the flag is lowered, and for at least the pause's length.

        Args:
            look: is called regularly, and may end the sleep by raising an error.
        """
        origin_s = time.perf_counter() - self.stopped_s()  # `lower` adds the pause's length to `stopped_s`
        counters.add("paused", 1)
        while self.is_raised:
            look()
            time.sleep(SLEEP_S)
        until_s = origin_s + self.stopped_s()
        while time.perf_counter() < until_s:
            look()
            time.sleep(SLEEP_S)

    def close(self) -> None:
        """Close the file; the memory stays valid."""
        self._segment.close()


class Pauses:
    """The runner's side of all pauses of a run.

    Args:
        monitor: decides when a pause is due, and evaluates the workers' snapshots in it.
        timeout_s: the time after which a rank that is blocked during a pause would fail.
        has_more: returns whether there are snapshots that the monitor has not been given.
        hand_over: gives these snapshots to the monitor; called in a pause.
        may_postpone: whether a pause may wait for `GAPS_BETWEEN_PAUSES`; see `may_postpone_pauses`.
        keeps_gaps: whether the workers go on as far apart as they have stopped, and not together.

    Attributes:
        spans: the host times (begin, end) between which the run's clock stood still.
    """

    def __init__(
        self,
        flag: PauseFlag,
        counters: Counters,
        monitor: Monitor,
        num_workers: int,
        timeout_s: float,
        has_more: Callable[[], bool] = lambda: False,
        hand_over: Callable[[], None] = lambda: None,
        may_postpone: bool = False,
        keeps_gaps: bool = False,
    ) -> None:
        self._keeps_gaps = keeps_gaps
        self._may_postpone = may_postpone
        self._next_pause_s = 0.0  # no pause begins before this time
        self._has_more = has_more
        self._hand_over = hand_over
        self._flag = flag
        self._counters = counters
        self._monitor = monitor
        self._num_workers = num_workers
        self._timeout_s = timeout_s
        self.spans: list[tuple[float, float]] = []
        self._before = 0  # the value of the counter "paused" when the flag was raised
        self._stopped = 0  # the number of workers that have stopped since then
        self._raised_s = 0.0  # when the flag was raised
        self._first_stop_s = self._last_stop_s = 0.0  # when the first stop and the latest one were noticed
        self._deadline_s = 0.0  # when the evaluation begins even if some workers have not stopped

    def look(self) -> float:
        """Begin, continue or end a pause that the monitor wants; return the seconds until the next call."""
        now_s = time.perf_counter()
        if not self._flag.is_raised:
            needs_pause = self._monitor.wants_pause() or (self._monitor.is_due() and self._has_more())
            if not needs_pause or now_s < self._next_pause_s:
                return LOOK_S
            self._before = self._counters.value("paused")
            self._stopped = 0
            self._raised_s = now_s
            self._flag.raise_()

        # Evaluate once all workers have stopped, or once some have and the deadline for the others has passed.
        stopped = self._counters.value("paused") - self._before  # the counter only grows, over all pauses
        if stopped > self._stopped:
            if not self._stopped:
                self._first_stop_s = now_s
                first_wait_s = now_s - self._raised_s  # this shows how long a step is; the others get twice as long
                self._deadline_s = now_s + min(PATIENCE_S + 2 * first_wait_s, self._timeout_s / 4)
            self._stopped = stopped
            self._last_stop_s = now_s
        if not stopped or (stopped < self._num_workers and now_s < self._deadline_s):
            return WAIT_S
        self._evaluate()
        if self._may_postpone:
            gap_s = self._last_stop_s - self._first_stop_s
            self._next_pause_s = time.perf_counter() + min(GAPS_BETWEEN_PAUSES * gap_s, MAX_PAUSE_INTERVAL_S)
        return LOOK_S

    def _evaluate(self) -> None:
        """Evaluate, and end the pause. After half the timeout, cancel the evaluation and give up pausing for this run.

        The workers stay stopped until the end, since a worker that is a thread shares the random generators.
        """
        is_late = threading.Event()

        def cancel() -> None:
            is_late.set()
            self._monitor.cancel_evaluation()

        timer = threading.Timer(self._timeout_s / 2, cancel)
        timer.start()
        try:
            self._hand_over()
            self._monitor.evaluate()
        finally:
            timer.cancel()
            timer.join()
            end_s = time.perf_counter()
            self.spans.append((self._last_stop_s, end_s))
            self._flag.probes_from = self._monitor.probes_from
            begin_s = self._last_stop_s
            if self._keeps_gaps:  # the length must cover the wait of the first worker, whose stop was noticed late
                begin_s = max(self._raised_s, self._first_stop_s - PATIENCE_S)
            self._flag.lower(end_s - begin_s)
        if is_late.is_set():
            limit = f"hardware.timeout_s={self._timeout_s:g}"
            fix = "raise it, or set evaluate_on=workers"
            self._monitor.give_up_pauses(f"workers cannot wait for more than half of {limit}: {fix}")
