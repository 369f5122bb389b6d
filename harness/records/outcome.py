"""The results of a run that has ended, and how they are written to its record and reported to its tracker."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from hardware.timeline import FILE as TIMELINE
from harness.core.contract.interleaving import FILE, Interleaving, write
from harness.errors import Diverged, UserError
from harness.records.metrics import Row, Summary
from harness.records.record import PROBES, Record, Status
from harness.records.tracker import Tracker, report_record


@dataclass(frozen=True)
class Outcome:
    """The results of a run of an algorithm or of a launched script.

    Args:
        facts: what the machine actually did, for the manifest.
        tags: tags that belong on every record of this run.
        failure: why the run did not finish, or None; rows and summary hold what was observed until then.
        timeline: writes a file of every worker's activities; None if there is no timeline.
        interleavings: the timing-dependent decisions, by rank; empty if the run cannot be replayed from them.
        unevaluated: the number of final rows without losses, because the run was stopped during their evaluation.
        weights: writes the final model into a folder; None if the model is not saved, or the workers have saved it.
        was_told_to_stop: whether a signal has asked for a last checkpoint. The run may still have finished.
        notices: notes that arose during the run on how it differs from what was asked for, for the manifest.
        probes: the additional evaluations that located the target, with the keys of `rows`.
        are_weights_saved: whether the run's folder has the final model already.
    """

    rows: list[Row]
    summary: Summary
    facts: dict[str, Any]
    tags: list[str]
    failure: BaseException | None
    timeline: Callable[[Path], object] | None = None
    interleavings: Sequence[Interleaving] = ()
    unevaluated: int = 0
    weights: Callable[[Path], object] | None = None
    was_told_to_stop: bool = False
    notices: Sequence[str] = ()
    probes: Sequence[Row] = ()
    are_weights_saved: bool = False

    @property
    def status(self) -> Status:
        """The run's status, as written to summary.json."""
        if self.failure is None:
            return "finished"
        if isinstance(self.failure, KeyboardInterrupt):
            return "interrupted"
        return "diverged" if isinstance(self.failure, Diverged) else "failed"

    def keep(self, record: Record, status: Status | None = None) -> None:
        """Write all results of the run to a started record. A `status` replaces the outcome's own status."""
        if self.rows:
            try:
                record.rewrite(self.rows)
            except UserError:  # a full disk may still have room for some rows
                for row in self.rows[len(record.rows()) :]:
                    record.append(row)
                raise
        if self.probes:
            record.rewrite(self.probes, PROBES)
        if self.weights is not None and not self.are_weights_saved:
            record.attach_all(self.weights)
        manifest = record.manifest()
        tags = [*manifest["tags"], *(tag for tag in self.tags if tag not in manifest["tags"])]
        notices = [*manifest["notices"], *(notice for notice in self.notices if notice not in manifest["notices"])]
        record.amend({"facts": self.facts, "tags": tags, "notices": notices})
        record.finish(self.summary, status or self.status, str(self.failure or ""))
        if self.interleavings:
            record.attach(FILE, partial(write, interleavings=self.interleavings))
        if self.timeline is not None:
            record.attach(TIMELINE, self.timeline)

    def report(self, tracker: Tracker, record: Record | None = None) -> None:
        """Finish a tracker that already has all rows. If the run has a record, report what `keep` has written there."""
        if record is None:
            tracker.finish(self.summary, exit_code=int(self.failure is not None), tags=self.tags)
        else:
            report_record(tracker, record)
