"""The interface through which hardware passes progress and snapshots to the runner during a run."""

import math
from collections.abc import Callable, Mapping
from pathlib import Path

from harness.core.contract.observation import Note, Observation, SentNote
from harness.core.contract.sent_notes import SentNotes


class Monitor:
    """A progress callback that also receives snapshots. The base class leaves them in `Execution.observations`.

    Hardware may just call the monitor with the sample count. Its snapshots are then evaluated after the run. Otherwise
    it passes each to `keep`, and calls `evaluate` in a pause. A *probe* is a snapshot that only locates the target.

    Attributes:
        folder: where large snapshots wait for their evaluation; None for the system's temporary folder.
        sent_notes: receives the bytes that synchronous workers have sent until each evaluation point.
    """

    def __init__(self, progress: Callable[[int], None], folder: Path | None = None) -> None:
        self._progress = progress
        self.folder = folder
        self.sent_notes = SentNotes()

    @property
    def probes_from(self) -> float:
        """The sample count from which probes are still needed; infinite once the target is met. It never falls."""
        return 0.0

    @property
    def decides_from(self) -> float:
        """The sample count from which a probe may confirm that the target was met; infinite until it seems met."""
        return math.inf

    @property
    def is_stopping(self) -> bool:
        """Whether a signal has asked the run to save a last checkpoint and stop."""
        return False

    @staticmethod
    def of(progress: Callable[[int], None]) -> Monitor:
        """Return `progress` if it is a monitor, or else wrap the plain callback in one."""
        return progress if isinstance(progress, Monitor) else Monitor(progress)

    def __call__(self, samples: int) -> None:
        """Report the global samples processed so far."""
        self._progress(samples)

    def began(self, host_s: float) -> None:
        """Report the `time.perf_counter()` at which a wall clock has started."""

    def keep(self, observation: Observation) -> Observation:
        """Receive a snapshot, in any thread, and return the entry to store in `Execution.observations`."""
        return observation

    def add_note(self, note: Note) -> None:
        """Receive a rank's note, in any thread. The base class keeps only those of sent bytes."""
        if isinstance(note, SentNote):
            self.sent_notes.add_note(note)

    def is_due(self) -> bool:
        """Return whether a pause is due, provided that the hardware holds snapshots that it has not passed on."""
        return False

    def wants_pause(self) -> bool:
        """Return whether the hardware should stop its workers and its clock, and call `evaluate`."""
        return False

    def evaluate(self) -> None:
        """Evaluate the snapshots that are complete, in the thread that called `Hardware.execute`."""

    def write_rows(self) -> None:
        """Evaluate the complete snapshots when a simulated rank asks for it. No other rank runs meanwhile."""

    def evaluate_snapshots(self) -> Mapping[str, float]:
        """Do what `write_rows` does, and return the latest metrics. A monitor that evaluates nothing returns none."""
        return {}

    def cancel_evaluation(self) -> None:
        """Make `evaluate` return soon; any thread may call this. The remaining snapshots wait for a later call."""

    def give_up_pauses(self, reason: str) -> None:
        """Evaluate the remaining snapshots after the run, and tell the user why."""

    def show_note(self, text: str) -> None:
        """Tell the user something about the run while it goes on. Any thread may call this."""
