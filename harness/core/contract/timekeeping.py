"""The part of `Place` that decides which time is on a worker's clock."""

from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext

from harness.core.contract.clock import Clock

REST_S = 0.005  # the interval at which an absent real worker checks whether it is needed
NO_UNTIMED_MESSAGES = (
    "worker.off_the_clock() takes collectives, but no send or recv: use dist.all_gather or dist.broadcast in it"
)


class PlaceTime(ABC):
    """Starts and pauses a worker's clock, lets time pass, and waits for the worker's device."""

    clock: Clock  # shows real or virtual seconds

    @abstractmethod
    def spend(self, seconds: float, idle: bool) -> None:
        """Wait for the device, then let `seconds` of run time pass. Called in the thread that trains.

        Args:
            idle: whether the worker waits meanwhile; otherwise the time counts as computing.
        """

    def rest(self, seconds: float) -> None:
        """Idle for at most `seconds`, which may be infinite, and return soon after a rank calls `wake_resting`."""
        self.spend(min(seconds, REST_S), idle=True)

    def wake_resting(self) -> None:  # noqa: B027 - by default they wake up by themselves
        """End the `rest` of all ranks."""

    def hold_events(self) -> None:  # noqa: B027 - not all hardware has such events
        """Hold back what is due at a given run time, such as a fault, until `start_clock` or `keep_clock` is called."""

    def start_clock(self, num_ranks: int, patience_s: float) -> float | None:
        """Wait up to `patience_s` for the first `num_ranks` ranks to call this, and set the clock of all ranks to 0.

        Returns:
            the seconds that were taken off the clock, equal on all ranks; None if a rank has called `keep_clock` first.
        """
        return None

    def keep_clock(self) -> float | None:
        """Leave all time so far on the clock. If `start_clock` has reset it already, return that call's result."""
        return None

    @contextmanager
    def off_the_clock(self) -> Iterator[None]:
        """Stop the clock for a block. Hardware with process groups also leaves its collectives out of all counts."""
        self.settle_model()
        with self.clock.paused():
            yield
            self.settle_model()

    def dealt(self, num_samples: int) -> None:  # noqa: B027 - only virtual time depends on it
        """Called after each batch is handed out. Only the simulator uses it, to charge compute time."""

    def waiting_for_data(self) -> AbstractContextManager[None]:
        """Return a context in which the worker reads rows, or waits for a loader process. Real hardware times it."""
        return nullcontext()

    def settle(self) -> None:  # noqa: B027 - only accelerators work asynchronously
        """Wait until this worker's device has finished its work."""

    def settle_model(self) -> None:
        """Wait until the model can be copied. Collectives that have not been waited for may stay in flight."""
        self.settle()
