"""The part of an engine's interface that a rank's device and its futures use."""

from typing import Protocol

from hardware.simulated.engine.activity import Activity, Signal


class Timekeeper(Protocol):
    """Keeps the virtual time of a rank: `Engine` for ranks that are threads, `RankEngine` in a rank's own process.

    Attributes:
        current: the activity that is running.
    """

    current: Activity

    def poll(self, signal: Signal) -> bool:
        """Return whether a signal has happened by now. A failed poll takes virtual time."""
