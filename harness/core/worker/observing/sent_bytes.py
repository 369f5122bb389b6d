"""Finds the payload that has been sent until an evaluation point, for `progress/sent_bytes`.

A snapshot of the run's model has the bytes of all ranks at that moment. A snapshot of one worker's model or shard has
that worker's bytes, and the runner adds them up. Synchronous workers also send notes; see `contract/sent_notes.py`.
"""

from bisect import bisect_right
from collections.abc import Callable

from harness.core.checkpoints.counts import SENT
from harness.core.contract.observation import SentNote
from harness.core.contract.place import Place
from harness.core.program.program import Program


class SentBytes:
    """Reads the ranks' counts of bytes for one rank's snapshots and notes.

    Attributes:
        served_bytes: returns the bytes that this rank has requested from data servers.
    """

    def __init__(self, place: Place, program: Program) -> None:
        self._place = place
        self._program = program
        self.served_bytes: Callable[[], int] = lambda: 0
        num_workers = program.workers(place.num_workers)
        self._servers = range(num_workers, num_workers + program.algorithm.servers())
        start = program.attempt.start
        counted = program.attempt.counted
        self._is_known = start is None or counted is not None  # checkpoints of earlier versions have no counts
        self._earlier_bytes = 0 if counted is None else counted.totals.get(SENT, 0)
        has_one_reporter = program.evaluates_on_workers or not program.observes_own
        is_in_step = program.algorithm.synchronous and place.num_workers > 1 and place.rank < num_workers
        self._takes_notes = self._is_known and is_in_step and has_one_reporter and not program.problem.is_fake
        _, self._shares = program.share(place)
        self._samples = 0 if start is None else start.samples
        self._noted_samples = self._samples
        self._next_point = 0  # the sample count at which a note may be due

    def read_bytes(self, member: int | None) -> int | None:
        """Return the bytes for a snapshot of the run's model, or of this worker's if it is the `member`."""
        if not self._is_known:
            return None
        if member is None:
            return self._earlier_bytes + self._place.read_sent_bytes(range(self._place.num_workers))
        server_bytes = self._place.read_sent_bytes(self._servers) if member == 0 else 0
        return self._read_worker_bytes() + server_bytes

    def count_step(self, samples: int) -> None:
        """Count this worker's samples of a step, and send a note if the step has reached an evaluation point."""
        if not self._takes_notes:
            return
        before = self._samples
        self._samples += samples * self._shares
        if self._samples >= self._next_point:
            self._pass_points(before)

    def finish(self) -> None:
        """Send a note of the last step, at which a run that ends early takes a further snapshot."""
        if self._takes_notes and self._noted_samples < self._samples:
            self._send_note()

    def _pass_points(self, before: int) -> None:
        """Send a note if a snapshot is due since the sample count was `before`, and find the next point."""
        is_due = False
        next_points: list[int] = []
        for points, needed_from in ((self._program.milestones, 0.0), (self._program.probes, self._place.probes_from)):
            passed = bisect_right(points, self._samples)
            if passed and points[passed - 1] > before and points[passed - 1] >= needed_from:
                is_due = True
            next_points += points[passed : passed + 1]
        self._next_point = min(next_points, default=self._samples + 1)
        if is_due:
            self._send_note()

    def _send_note(self) -> None:
        self._noted_samples = self._samples
        server_bytes = self._place.read_sent_bytes(self._servers)
        self._place.note_sent(SentNote(self._place.rank, self._samples, self._read_worker_bytes(), server_bytes))

    def _read_worker_bytes(self) -> int:
        """Return what this worker has sent and has requested from data servers. Rank 0 adds earlier executions."""
        rank = self._place.rank
        earlier_bytes = self._earlier_bytes if rank == 0 else 0
        return earlier_bytes + self._place.read_sent_bytes([rank]) + self.served_bytes()
