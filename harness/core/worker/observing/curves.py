"""Adds up what a rank measures between two evaluation points, so that each row of the history gets the mean.

A value belongs to the step that the rank's next `observe` reports. Some ranks observe no samples, such as federated
clients and most servers. Their values belong to the step that the run counts next.
"""

import threading
from bisect import bisect_right
from typing import Any

from harness.core.checkpoints.counts import ONCE
from harness.core.contract.observation import MeasuredNote
from harness.core.contract.place import Place
from harness.core.program.program import Program

# The summary has the distributions of these built-in measures, and the history leaves them out. They are constant, or
# their row would depend on timing that a replay does not record.
WITHOUT_CURVE = (
    *ONCE,
    "data/prefetched",
    "async/staleness",
    "async/dropped",
    "comm/download_bytes",
    "comm/upload_bytes",
)

Sums = dict[str, tuple[float, int]]  # by key, the sum of the values and their number


class MeasuredCurves:
    """The sums of one rank's measures, which it sends to the runner as notes."""

    def __init__(self, place: Place, program: Program) -> None:
        self._place = place
        self._milestones = program.milestones
        self._is_on = not program.problem.is_fake and program.algorithm.compared_with != "nothing"
        self._saves = program.attempt.folder is not None
        is_worker = place.rank < program.workers(place.num_workers)
        self._will_count = is_worker and (program.algorithm.synchronous or not program.algorithm.servers())
        self._has_counted = False
        self.samples = 0 if program.attempt.start is None else program.attempt.start.samples
        self._lock = threading.Lock()  # background activities measure too
        self._in_step: Sums = {}  # the values since the last step that this rank has counted
        self._unsent: dict[int, Sums] = {}  # by a sample count that lies in their row
        self._sent: dict[int, Sums] = {}  # the same, for checkpoints
        self._stamp = 0  # the sample count under which a rank that counts nothing has put its last value
        self._notices: set[str] = set()

    def add_value(self, key: str, value: float) -> None:
        """Add a value of `worker.measure`."""
        if not self._is_on or key.startswith(WITHOUT_CURVE):
            return
        sums = {key: (float(value), 1)}
        if self._has_counted:
            with self._lock:
                _add_sums_(self._in_step, sums)
            return
        stamp = self._stamp_next_step()
        with self._lock:
            _add_sums_(self._unsent.setdefault(stamp, {}), sums)
        if not self._will_count:
            self._send_notes()

    def count_step(self, before: int, after: int) -> None:
        """Assign the values since the last step to one that has raised the run's samples from `before` to `after`."""
        if after == before:
            return
        if self._has_counted and self._unsent and self._find_point(before) > self._find_point(self.samples):
            self._send_notes()  # another worker has reached an evaluation point
        self.samples = after
        self._has_counted = True
        if self._in_step or self._unsent:
            self._join_unsent(after)
            if self._find_point(after) > self._find_point(before):
                self._send_notes()

    def send_notice(self, sentence: str) -> None:
        """Tell the user a sentence, once."""
        if sentence not in self._notices:
            self._notices.add(sentence)
            self._place.note_measured(MeasuredNote(self.samples, {}, notice=sentence))

    def finish(self) -> None:
        """Send the remaining values. Those after the last step count for that step."""
        if self._has_counted and self._in_step:
            self._join_unsent(self.samples)
        self._send_notes()

    def list_sums(self) -> list[list[Any]]:
        """Return the sample count, key, sum and number of all values of this execution, for a checkpoint."""
        entries = []
        with self._lock:
            for samples, sums in (*self._sent.items(), *self._unsent.items(), (self.samples + 1, self._in_step)):
                entries += [[samples, key, total, count] for key, (total, count) in sums.items()]
        return entries

    def _find_point(self, samples: int) -> int:
        return bisect_right(self._milestones, samples)

    def _stamp_next_step(self) -> int:
        """Return a sample count in the row of the run's next step. It stays the same for a row, so that sums join."""
        counted = min(max(self.samples, self._place.peek_samples()), self._milestones[-1] - 1)
        if not self._stamp or self._find_point(counted) > self._find_point(self._stamp - 1):
            self._stamp = counted + 1
        return self._stamp

    def _join_unsent(self, samples: int) -> None:
        """Put all values that have not been sent under one sample count."""
        with self._lock:
            joined: Sums = {}
            for sums in (*self._unsent.values(), self._in_step):
                _add_sums_(joined, sums)
            self._unsent = {samples: joined}
            self._in_step = {}

    def _send_notes(self) -> None:
        with self._lock:
            unsent = self._unsent
            self._unsent = {}
            if self._saves:
                for samples, sums in unsent.items():
                    _add_sums_(self._sent.setdefault(samples, {}), sums)
        for samples, sums in unsent.items():
            self._place.note_measured(MeasuredNote(samples, sums))


def _add_sums_(sums: Sums, more: Sums) -> None:
    for key, (total, count) in more.items():
        earlier_total, earlier_count = sums.get(key, (0.0, 0))
        sums[key] = earlier_total + total, earlier_count + count
