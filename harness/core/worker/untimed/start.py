"""Keeps the set-up of any algorithm off the run's clock.

    `train` is called     every worker has asked for its first batch
    |------ set-up -------|------------- run time ------------->

Ranks wait for each other at the end of their set-up, so that no rank trains while the clock stands still. They wait for
a limited time, since an algorithm may keep a rank from its first batch until another rank has trained.

A server ends its set-up when it enters `worker.state.intervals()`. Any rank also ends it by calling `start_clock`,
`read_clock`, `idle` or `slowed` of `worker.timing`. If a rank observes samples or a worker returns before the clock has
started, the run time counts from the call of `train`, and there is no `time/setup_s`.
"""

from contextlib import AbstractContextManager
from typing import override

from harness.core.contract.clock import SETUP_S, Clock
from harness.core.contract.place import Place
from harness.core.measuring.measures import Conclusion
from harness.core.program.program import Program

# A rank waits for the others at most `PATIENCE_S`, plus `PATIENCE_SETUPS` times the duration of its own set-up.
PATIENCE_S = 1.0
PATIENCE_SETUPS = 3


class Start:
    """Ends the set-up of one rank. A resumed or restarted run has none: all that it does again stays on the clock.

    Attributes:
        is_pending: whether the set-up has yet to end. It becomes False once, in `end_setup` or `skip_setup`.
    """

    def __init__(self, place: Place, program: Program) -> None:
        self._place = place
        self._algorithm = program.algorithm
        self.is_pending = program.attempt.start is None and not program.attempt.spent.faults
        # Only the servers of an algorithm that tracks its state are known to call `state.intervals`.
        servers = self._algorithm.servers() if self._algorithm.tracks_state else 0
        self._num_ranks = program.workers(place.num_workers) + servers

    def begin_setup(self) -> None:
        """Hold back the hardware's timed events, unless the algorithm is a benchmark, which may never take a batch."""
        if self.is_pending and self._place.rank < self._num_ranks and self._algorithm.compared_with != "nothing":
            self._place.hold_events()

    def end_setup(self) -> None:
        """Wait for the set-up of the other ranks, and start the run's clock. Later calls do nothing."""
        if self.is_pending:
            self._place.settle()
            patience_s = PATIENCE_S + PATIENCE_SETUPS * self._place.clock.now()
            self._record_setup(self._place.start_clock(self._num_ranks, patience_s))

    def skip_setup(self) -> None:
        """Count the set-up as run time, unless the clock has started. It is for a rank that works without a batch."""
        if self.is_pending:
            self._record_setup(self._place.keep_clock())

    def _record_setup(self, setup_s: float | None) -> None:
        self.is_pending = False
        if setup_s is not None and self._place.rank == 0:
            self._place.measures[SETUP_S] = Conclusion(setup_s)


class ClockWithSetup(Clock):
    """The clock of an algorithm. It includes the set-up, so that it does not jump back at the first batch."""

    def __init__(self, clock: Clock) -> None:
        self.kind = clock.kind  # type: ignore[misc]  # other clocks have one kind for the whole class
        self._clock = clock

    @override
    def now(self) -> float:
        return self._clock.now() + self._clock.setup_s

    @override
    def paused(self) -> AbstractContextManager[None]:
        return self._clock.paused()
