"""Adds up the bytes that synchronous workers have sent until an evaluation point.

One rank takes the snapshot of a common model, while the others may be a little ahead of it or behind. So each worker
notes its own bytes when it ends that step, and the sum of these notes is the same on every clock.
"""

from dataclasses import replace

from harness.core.contract.observation import Observation, SentNote


class SentNotes:
    """The notes of a run's workers. Any thread may add to them."""

    def __init__(self) -> None:
        self._notes: dict[int, dict[int, SentNote]] = {}  # by the sample count, and then by rank
        self._has_sent = False

    def add_note(self, note: SentNote) -> None:
        """Keep a worker's note. After a restart, it replaces that worker's note of the same step."""
        self._notes.setdefault(note.samples, {})[note.rank] = note

    def add_snapshot(self, snapshot: Observation) -> None:
        """Learn from a snapshot whether the run sends anything."""
        if snapshot.sent_bytes:
            self._has_sent = True

    def correct_bytes(self, stamp: Observation, num_workers: int) -> Observation:
        """Return `stamp`, an evaluation point's snapshot, with the sum of the notes as its `sent_bytes`.

        They are None if the run has sent nothing. The snapshot keeps its own value if a worker's note is missing.
        """
        if not self._has_sent:
            return replace(stamp, sent_bytes=None)
        if stamp.samples == 0:
            return replace(stamp, sent_bytes=0)
        notes = list(self._notes.get(stamp.samples, {}).values())
        if len(notes) < num_workers:
            return stamp
        # The last worker to get the servers' answers has seen all that they sent in this step.
        server_bytes = max(note.server_bytes for note in notes)
        return replace(stamp, sent_bytes=server_bytes + sum(note.worker_bytes for note in notes))
