"""Adds up what a rank measures between two evaluation points, so that each row of the history gets the mean.

A value belongs to the step that the rank's next `observe` reports. Some ranks observe no samples, such as federated
clients and most servers. Their values belong to the step that the run counts next.

Every value is in exactly one sum, and every sum is sent once. Background activities measure too, so locks guard the
sums. No lock is held during a call of `Place`, in which a simulated rank may give way to another.
"""

import threading
from bisect import bisect_right
from collections.abc import Sequence
from typing import Any, override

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
# A history row covers the samples between two milestones. A "stamp" is a sample count in that range, and names the row.
StampedSums = list[tuple[int, Sums]]  # pairs of a stamp and its sums


class MeasuredCurves:
    """The sums of one rank's measures, which it sends to the runner as notes.

    `_SumsByRun` assigns the values to rows until the rank counts its first step. `_SumsByStep` then takes over.

    Attributes:
        samples: the run's samples after the last step that this rank has counted.
    """

    def __init__(self, place: Place, program: Program) -> None:
        self._place = place
        self._outbox = _Outbox(place, keeps_copies=program.attempt.folder is not None)
        self.samples = 0 if program.attempt.start is None else program.attempt.start.samples
        is_worker = place.rank < program.workers(place.num_workers)
        # Workers count their steps, but those of an asynchronous algorithm with servers may never call `observe`.
        will_count = is_worker and (program.algorithm.synchronous or not program.algorithm.servers())
        self._sums: _SumsByRun | _SumsByStep
        self._sums = _SumsByRun(place, program.milestones, self._outbox, self.samples, will_count)
        self._notices: set[str] = set()  # the sentences that have been sent

    def add_value(self, key: str, value: float) -> None:
        """Add a value of `worker.measure`."""
        if not key.startswith(WITHOUT_CURVE):
            self._sums.add({key: (float(value), 1)})

    def count_step(self, before: int, after: int) -> None:
        """Assign the values since the last step to one that has raised the run's samples from `before` to `after`."""
        if after != before:
            self.samples = after
            self._sums = self._sums.end_step(before, after)

    def send_notice(self, sentence: str) -> None:
        """Tell the user a sentence, once."""
        if sentence not in self._notices:
            self._notices.add(sentence)
            self._place.note_measured(MeasuredNote(self.samples, {}, notice=sentence))

    def finish(self) -> None:
        """Send the remaining values. Those after the last step count for that step."""
        self._sums.finish()

    def list_sums(self) -> list[list[Any]]:
        """Return the sample count, key, sum and number of all values of this execution, for a checkpoint."""
        entries = []
        for samples, sums in self._outbox.list_sent() + self._sums.list_unsent():
            for key, (total, count) in sums.items():
                entries.append([samples, key, total, count])
        return entries


class NoCurves(MeasuredCurves):
    """Drops the values of a run whose history has no curves. It still sends notices."""

    @override
    def add_value(self, key: str, value: float) -> None:
        pass


def build_curves(place: Place, program: Program) -> MeasuredCurves:
    """Return the curves of a rank. A benchmark, which trains nothing, has none."""
    if program.algorithm.compared_with == "nothing":
        return NoCurves(place, program)
    return MeasuredCurves(place, program)


class _Outbox:
    """Sends sums to the runner. In a run with checkpoints it keeps a copy of all that it has sent."""

    def __init__(self, place: Place, keeps_copies: bool) -> None:
        self._place = place
        self._keeps_copies = keeps_copies
        self._lock = threading.Lock()
        self._sent: dict[int, Sums] = {}

    def send(self, samples: int, sums: Sums) -> None:
        """Send sums for the row that has this sample count, unless they are empty."""
        if not sums:
            return
        if self._keeps_copies:
            with self._lock:
                _add_sums_(self._sent.setdefault(samples, {}), sums)
        self._place.note_measured(MeasuredNote(samples, sums))

    def list_sent(self) -> StampedSums:
        """Return the copies."""
        with self._lock:
            return [(samples, dict(sums)) for samples, sums in self._sent.items()]


class _SumsByStep:
    """The sums of a rank that counts its steps.

    `_step` has the values since the last step. `_row` has the unsent values of earlier steps, which all belong to the
    row of `_samples`, the sample count after the last step.
    """

    def __init__(self, milestones: Sequence[int], outbox: _Outbox, step: Sums) -> None:
        self._milestones = milestones
        self._outbox = outbox
        self._lock = threading.Lock()
        self._step = step
        self._row: Sums = {}
        self._samples = 0

    def add(self, sums: Sums) -> None:
        """Add values to the current step."""
        with self._lock:
            _add_sums_(self._step, sums)

    def end_step(self, before: int, after: int) -> _SumsByStep:
        """Move the step's values to its row, send the row if that is complete, and return these sums."""
        if self._row and self._has_point_between(self._samples, before):
            self._send_row()  # since this rank's last step, other workers' steps have completed that step's row
        self._samples = after
        if self._step:
            self._move_step_to_row()
        if self._row and self._has_point_between(before, after):
            self._send_row()
        return self

    def finish(self) -> None:
        """Send all values, in the row of the last step."""
        self._move_step_to_row()
        self._send_row()

    def list_unsent(self) -> StampedSums:
        """Return copies of the sums that have not been sent."""
        with self._lock:  # the current step has no sample count yet, but it will end at `_samples + 1` or later
            return [(self._samples, dict(self._row)), (self._samples + 1, dict(self._step))]

    def _has_point_between(self, before: int, after: int) -> bool:
        return bisect_right(self._milestones, before) < bisect_right(self._milestones, after)

    def _move_step_to_row(self) -> None:
        with self._lock:
            _add_sums_(self._row, self._step)
            self._step = {}

    def _send_row(self) -> None:
        with self._lock:
            row = self._row
            self._row = {}
        self._outbox.send(self._samples, row)


class _SumsByRun:
    """The sums of a rank that has counted no step. The samples that the whole run has counted decide their row.

    Args:
        first_samples: the sample count at which this execution has begun.
        will_count: whether the rank is expected to count a step. It then holds its values back for that step, and
            otherwise it sends each at once.
    """

    def __init__(
        self, place: Place, milestones: Sequence[int], outbox: _Outbox, first_samples: int, will_count: bool
    ) -> None:
        self._place = place
        self._milestones = milestones
        self._outbox = outbox
        self._first_samples = first_samples
        self._lock = threading.Lock()
        self._held: dict[int, Sums] | None = {} if will_count else None  # by stamp; None while values are sent at once
        self._stamp = 0  # the stamp of the last value; it changes only with the row, so that a row gets a single sum

    def add(self, sums: Sums) -> None:
        """Add values to the step that the run counts next."""
        stamp = self._stamp_next_step()
        with self._lock:
            if self._held is not None:
                _add_sums_(self._held.setdefault(stamp, {}), sums)
                return
        self._outbox.send(stamp, sums)

    def end_step(self, before: int, after: int) -> _SumsByStep:
        """Return the sums that the rank has from now on. Its first step gets all values that were held back."""
        step: Sums = {}
        for sums in self._release().values():
            _add_sums_(step, sums)
        return _SumsByStep(self._milestones, self._outbox, step).end_step(before, after)

    def finish(self) -> None:
        """Send the values that were held back for a step that never came."""
        for stamp, sums in self._release().items():
            self._outbox.send(stamp, sums)

    def list_unsent(self) -> StampedSums:
        """Return copies of the sums that are held back."""
        with self._lock:
            return [(stamp, dict(sums)) for stamp, sums in (self._held or {}).items()]

    def _release(self) -> dict[int, Sums]:
        """Return the sums that were held back. A value that a background activity adds later is sent at once."""
        with self._lock:
            held_back = self._held or {}
            self._held = None
        return held_back

    def _stamp_next_step(self) -> int:
        """Return a stamp for the row of the run's next step. The last stamp is reused until the run leaves its row."""
        milestones = self._milestones
        counted = min(max(self._first_samples, self._place.peek_samples()), milestones[-1] - 1)  # at most the last row
        # The stamp is 0 before the first value. `bisect_right` gives the row of the step that follows a sample count.
        if not self._stamp or bisect_right(milestones, counted) > bisect_right(milestones, self._stamp - 1):
            self._stamp = counted + 1
        return self._stamp


def _add_sums_(sums: Sums, addend: Sums) -> None:
    for key, (total, count) in addend.items():
        earlier_total, earlier_count = sums.get(key, (0.0, 0))
        sums[key] = earlier_total + total, earlier_count + count
