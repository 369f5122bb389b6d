"""What the harness needs of the timetable that an `Availability` gives for `faults.availability`."""

from collections.abc import Sequence
from typing import Protocol


class Attendance(Protocol):
    """Says when each worker is present, in seconds of run time. A `client` is a worker's rank here."""

    def find_leaving_s(self, client: int, time_s: float, /) -> float:
        """Return a time until which a worker stays present; `time_s` if it is absent then."""

    def find_return_s(self, client: int, time_s: float, /) -> float:
        """Return when a worker's next interval of presence begins; infinity for never."""

    def find_last_s(self, clients: Sequence[int], /) -> float:
        """Return the time after which none of these workers is ever present; infinity if there is none."""
