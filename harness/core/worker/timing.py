"""`worker.timing`: reading the clock, and adding artificial delays."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from harness.core.contract.interleaving import Decisions
from harness.core.contract.place import Place
from harness.core.worker.synchronization import Synchronization
from harness.errors import require


class Timing:
    """Reads one worker's clock, synchronizes its device, and adds artificial delays.

    Args:
        start_s: the run time before the worker's clock started, if the run has resumed.
        end_setup: starts the run's clock, if it has not started.
    """

    def __init__(
        self,
        place: Place,
        times: Decisions,
        synchronization: Synchronization,
        start_s: float = 0.0,
        end_setup: Callable[[], None] = lambda: None,
    ) -> None:
        self._end_setup = end_setup
        self._start_s = start_s
        self._place = place
        self._times = times  # records each reading, or replaces it by that of the replayed run
        self._check_thread = synchronization.check_thread

    @property
    def run_s(self) -> float:
        """The run time, for reports. A replayed run has its own times here, so decisions need `read_clock`."""
        return self._start_s + self._place.clock.now()

    def start_clock(self) -> None:
        """End this rank's set-up before its first batch, so that what follows counts as run time.

        `read_clock`, `slowed` and `idle` end it too.
        """
        self._end_setup()

    def read_clock(self) -> float:
        """Return the run time for a decision that depends on it; a replayed run gets the recorded times."""
        self.start_clock()
        return self._times.decide(self.run_s)

    def read_stopwatch(self) -> float:
        """Return `worker.clock.now()` for a decision, as `read_clock` does, without ending the set-up."""
        clock = self._place.clock
        return self._times.decide(clock.setup_s + clock.now())

    def synchronize(self) -> None:
        """Synchronize this worker's device. Call it before reading the clock on an accelerator."""
        self._place.settle()

    @contextmanager
    def slowed(self, factor: float) -> Iterator[None]:
        """Make the computing inside this block take `factor` >= 1 times as long, as on a slower device.

        The extra time passes at the end of the block; other workers are not held up.

        Raises:
            UserError: if `factor` is below 1, or in a background activity.
        """
        self._check_thread("timing.slowed(...)")
        require(factor >= 1, "worker.timing.slowed", "must be given a factor >= 1", factor)
        self.start_clock()
        if factor == 1:
            yield
            return
        self._place.settle()
        begin_s = self._place.clock.now()
        yield
        self._place.settle()
        self._place.spend((factor - 1) * (self._place.clock.now() - begin_s), idle=False)

    def idle(self, seconds: float) -> None:
        """Wait for this many seconds of run time, which must be finite and >= 0.

        Raises:
            UserError: if `seconds` is negative or not finite, or in a background activity.
        """
        self._check_thread("timing.idle(...)")
        require(0 <= seconds < float("inf"), "worker.timing.idle", "must be given finite seconds >= 0", seconds)
        self.start_clock()
        self._place.spend(seconds, idle=True)
