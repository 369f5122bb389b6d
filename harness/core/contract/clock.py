"""The run's own clock, as one worker reads it.

An algorithm asks `worker.clock.now()` and cannot tell which clock answers: the host's or the simulator's. `kind` names
the clock, and every record stores it, so that virtual and real seconds are never confused.
"""

from abc import ABC, abstractmethod
from contextlib import AbstractContextManager
from typing import ClassVar

SETUP_S = "time/setup_s"  # rank 0 reports the set-up under this key


class Clock(ABC):
    """Measures the seconds since training began."""

    kind: ClassVar[str]  # "wall" or "virtual"

    @property
    def setup_s(self) -> float:
        """The seconds of set-up that `now` leaves out."""
        return 0.0

    @abstractmethod
    def now(self) -> float:
        """Return the seconds since training began, without the time spent in `paused()`."""

    @abstractmethod
    def paused(self) -> AbstractContextManager[None]:
        """Stop the clock for a block of work that is not part of the run, such as snapshots and logging."""

    def paused_for_all(self) -> AbstractContextManager[None]:
        """Stop the clock for a block that all other ranks wait for, so that the run's times leave all of it out."""
        return self.paused()

    def read_elapsed_s(self) -> float:
        """Return the seconds since all ranks began, with the set-up and all pauses, so that ranks agree on them."""
        return self.setup_s + self.now()

    def pause_afterwards(self, begin_s: float, end_s: float) -> None:  # noqa: B027 - only wall clocks need it
        """Take the time between two past results of `read_elapsed_s` off the clock, unless it is off already."""
