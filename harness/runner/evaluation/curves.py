"""Passes the rows of a run to its history file and its tracker during training."""

from collections.abc import Callable, Sequence
from pathlib import Path

from harness.records.metrics import Row
from harness.records.record import PROBES, Record
from harness.records.tracking import Tracker
from harness.records.tracking.wandb_baseline import BaselineTracker


class Curves:
    """Passes a run's rows to its record and to its tracker, either of which may be absent.

    Attributes:
        folder: the folder of the record, or None.
        on_row: a function that is called before each row is added, or None.
    """

    def __init__(self, record: Record | None = None, tracker: Tracker | None = None) -> None:
        self._record = record
        self._tracker = tracker
        self.folder: Path | None = record.directory if record else None
        self.on_row: Callable[[], None] | None = None
        self._tracked = -1  # the sample count of the last row sent to the tracker
        self._probes: list[Row] = []  # the last written probes, which are extra evaluations that locate the target

    def recorded(self) -> list[Row]:
        """Return the rows that a resumed run has so far, and let its tracker catch up with them."""
        rows = self._record.rows() if self._record else []
        if rows and self._tracker is not None:
            self._tracker.catch_up(rows)
        self._tracked = max([self._tracked, *(row["progress/sample"] for row in rows)])
        return rows

    def recorded_probes(self) -> list[Row]:
        """Return the probes that a resumed run has so far."""
        return self._record.probes() if self._record else []

    def keep_probes(self, probes: Sequence[Row]) -> None:
        """Write the probes so far, if they have changed, for a resumed run and for W&B's curves of the speedup."""
        if self._record is not None and probes != self._probes:
            self._record.rewrite(probes, PROBES)
            self._probes = list(probes)
        if isinstance(self._tracker, BaselineTracker):
            self._tracker.extend_curves()

    def rewind(self, rows: Sequence[Row]) -> None:
        """Replace the history by the rows up to a checkpoint. The tracker keeps the later rows."""
        if self._record is not None:
            self._record.rewrite(rows)
        self.track(rows)

    def add(self, row: Row) -> None:
        """Add a row to the record and to the tracker."""
        if self.on_row is not None:
            self.on_row()
        if self._record is not None:
            self._record.append(row)
        self.track([row])

    def track(self, rows: Sequence[Row]) -> None:
        """Send the tracker the rows that are newer than its last one."""
        new = [row for row in rows if row["progress/sample"] > self._tracked]
        if new and self._tracker is not None:
            self._tracker.log(new)
            self._tracked = new[-1]["progress/sample"]
