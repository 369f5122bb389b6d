"""The part of `Place` that carries a worker's results to the harness."""

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any

from harness.core.contract.interleaving import Interleaving
from harness.core.contract.observation import MeasuredNote, Observation, SentNote


class PlaceReporting(ABC):
    """Passes snapshots, measures and counts to the harness. A "probe" is an extra snapshot that locates the target."""

    interleaving: Interleaving  # the worker's timing-dependent decisions, recorded for replay
    measures: dict[str, Any]  # the values of `worker.measure` and `conclude`; see `harness.core.measuring.measures`
    adds_others_bytes = False  # whether `report` adds the other ranks' bytes to a snapshot of the run's model

    @abstractmethod
    def report(self, observation: Observation) -> None:
        """Send an observation to the harness. Called while the clock is paused."""

    def publish(self) -> None:  # noqa: B027 - the simulator reads its ranks directly
        """Send the measures so far to the harness."""

    def deliver_snapshots(self, num_ranks: int) -> None:  # noqa: B027 - on one host, snapshots outlive their rank
        """Pass on the snapshots that would be lost with this rank. The first `num_ranks` ranks call this together."""

    def advance(self, samples: int) -> None:  # noqa: B027 - the progress bar is then less precise
        """Advance the progress bar; a later observation counts these samples."""

    @property
    def probes_from(self) -> float:
        """The sample count from which probes are needed, as last heard from `Monitor`. Reading it takes no run time."""
        return 0.0

    def wait_for_probe(self, step: int, probe_samples: int | None) -> None:  # noqa: B027 - real workers go on
        """Wait until the probe of the previous step is evaluated, since it may end the run. This takes no run time.

        Args:
            step: the number of the step that this worker in lockstep is about to take.
            probe_samples: the sample count of that probe; None if the previous step has reached none.
        """

    def write_rows(self) -> None:  # noqa: B027 - real workers would have to pause for it
        """Evaluate and record the snapshots taken so far, since a resumed run cannot take them again."""

    def evaluate_snapshots(self) -> Mapping[str, float]:
        """Have the snapshots evaluated, and return the latest metrics; {} for real workers, which compute their own."""
        return {}

    def totals(self) -> dict[str, Any]:
        """Return what the hardware has counted for this rank so far, for `harness.core.checkpoints.counts`."""
        return {}

    def read_sent_bytes(self, ranks: Sequence[int]) -> int:
        """Return the payload that these ranks have sent in this execution so far. Reading it takes no run time."""
        return 0

    def leave_out_bytes(self, size_bytes: int) -> None:  # noqa: B027 - not all workers send messages
        """Subtract bytes from the results of `read_sent_bytes`, since this rank has sent them again after a restart."""

    def note_sent(self, note: SentNote) -> None:  # noqa: B027 - not all workers send messages
        """Pass a note of the bytes that this worker has sent to `Monitor.sent_notes`. This takes no run time."""

    def note_measured(self, note: MeasuredNote) -> None:  # noqa: B027 - the history then has no such curves
        """Pass a note with the sums of `worker.measure` to `Monitor.add_note`. This takes no run time."""
