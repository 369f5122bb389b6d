"""Finds the payload that has been sent until an evaluation point, for `progress/sent_bytes`.

A snapshot of the run's model has the bytes of all ranks at that moment. A snapshot of one worker's model or shard has
that worker's bytes, and the runner adds them up. Synchronous workers also send notes; see `contract/sent_notes.py`.
"""

from bisect import bisect_right

from harness.core.checkpoints.counts import SENT
from harness.core.contract.observation import SentNote
from harness.core.contract.place import Place
from harness.core.program.program import Program
from harness.sampling.streaming import DataServerClient


class SentBytes:
    """Reads the counts of bytes that the hardware and a data server's stream keep. It counts nothing itself.

    Attributes:
        is_known: False after a resume from a checkpoint of an earlier version, which has no counts.
    """

    def __init__(self, place: Place, program: Program) -> None:
        self._place = place
        num_workers = program.workers(place.num_workers)
        self._servers = range(num_workers, num_workers + program.algorithm.servers())
        counted = program.attempt.counted
        self.is_known = program.attempt.start is None or counted is not None
        self._earlier_bytes = 0 if counted is None else counted.totals.get(SENT, 0)  # of all ranks, before the resume
        self._stream: DataServerClient | None = None  # set once, before the first batch

    def include_stream(self, stream: DataServerClient) -> None:
        """Count the rows that this worker requests from its data server as its own bytes."""
        self._stream = stream

    def read_bytes(self, member: int | None) -> int | None:
        """Return the bytes for a snapshot: of all ranks if `member` is None, else of this worker, whose rank it is."""
        if not self.is_known:
            return None
        if member is None:
            ranks = [self._place.rank] if self._place.adds_others_bytes else range(self._place.num_workers)
            return self._earlier_bytes + self._place.read_sent_bytes(ranks)
        server_bytes = self.read_server_bytes() if member == 0 else 0  # the runner's sum must have them only once
        return self.read_worker_bytes() + server_bytes

    def read_worker_bytes(self) -> int:
        """Return what this worker has sent or requested from data servers. Rank 0 adds all bytes before a resume."""
        rank = self._place.rank
        earlier_bytes = self._earlier_bytes if rank == 0 else 0
        return earlier_bytes + self._place.read_sent_bytes([rank]) + self.read_served_bytes()

    def read_server_bytes(self) -> int:
        """Return what the algorithm's servers have sent."""
        return self._place.read_sent_bytes(self._servers)

    def read_served_bytes(self) -> int:
        """Return what this rank has requested from data servers."""
        return 0 if self._stream is None else self._stream.asked_bytes


class SentNoteSender:
    """Sends a note of a synchronous worker's bytes after each step at which rank 0 takes a snapshot.

    The run is at `_samples`. The last note was sent at `_noted_samples`, and no note is due before `_next_point`.
    """

    def __init__(self, place: Place, program: Program, sent: SentBytes) -> None:
        self._place = place
        self._program = program
        self._sent = sent
        self._samples = 0 if program.attempt.start is None else program.attempt.start.samples
        self._noted_samples = self._samples
        self._next_point = 0

    def count_step(self, samples: int) -> None:
        """Count the samples of all workers in a step, and send a note if the step has reached an evaluation point."""
        before = self._samples
        self._samples += samples
        if self._samples >= self._next_point:
            self._pass_points(before)

    def finish(self) -> None:
        """Send a note of the last step, at which a run that ends early takes a further snapshot."""
        if self._noted_samples < self._samples:
            self._send_note()

    def _pass_points(self, before: int) -> None:
        """Send a note if a snapshot is due since the sample count was `before`, and find the next point."""
        is_due = False
        next_points: list[int] = []
        # Every milestone gets a snapshot, but probes get one only from the sample count `probes_from` on.
        for points, needed_from in ((self._program.milestones, 0.0), (self._program.probes, self._place.probes_from)):
            num_passed = bisect_right(points, self._samples)
            if num_passed and points[num_passed - 1] > before and points[num_passed - 1] >= needed_from:
                is_due = True
            next_points += points[num_passed : num_passed + 1]  # the first point ahead, if there is one
        self._next_point = min(next_points, default=self._samples + 1)
        if is_due:
            self._send_note()

    def _send_note(self) -> None:
        self._noted_samples = self._samples
        server_bytes = self._sent.read_server_bytes()
        self._place.note_sent(SentNote(self._place.rank, self._samples, self._sent.read_worker_bytes(), server_bytes))


def build_note_sender(place: Place, program: Program, sent: SentBytes) -> SentNoteSender | None:
    """Return the sender of a worker whose bytes are part of another rank's snapshots; None for any other rank."""
    is_worker = place.rank < program.workers(place.num_workers)
    is_in_lockstep = program.algorithm.synchronous and place.num_workers > 1 and is_worker
    only_rank_0_reports = program.evaluates_on_workers or not program.observes_own
    if sent.is_known and is_in_lockstep and only_rank_0_reports:
        return SentNoteSender(place, program, sent)
    return None
