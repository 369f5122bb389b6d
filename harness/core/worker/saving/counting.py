"""Carries one rank's counts across checkpoints; see `harness.core.checkpoints.counts`."""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from harness.core.checkpoints.counts import REPEATED, SENT, THROUGH_HOST, Counts
from harness.core.contract.place import Place
from harness.core.measuring.measures import Conclusion
from harness.core.program.program import Program


class Counting:
    """The counts of one rank, such as its bytes and its measures, in one execution: since the start or a resume.

    Args:
        served_bytes: returns the bytes that data servers have sent to this rank; they save no counts themselves.
        list_curves: returns this rank's part of `Counts.curves`.
    """

    def __init__(
        self,
        place: Place,
        program: Program,
        served_bytes: Callable[[], int] = lambda: 0,
        list_curves: Callable[[], list[list[Any]]] = list,
    ) -> None:
        self._place = place
        self._attempt = program.attempt
        self._served_bytes = served_bytes
        self._list_curves = list_curves
        self._repeated = Counter[str]()  # the bytes of work that a resume repeats, which were counted the first time

    def resume(self) -> None:
        """Exclude the bytes that a resumed rank sent during setup, since the first execution has counted them."""
        self._leave_out(self._read_sent_bytes() - self._repeated)

    @contextmanager
    def repeating(self) -> Iterator[None]:
        """Exclude the bytes that the rank sends in this block from the run's counts."""
        before = self._read_sent_bytes()
        yield
        self._leave_out(self._read_sent_bytes() - before)

    def write(self, folder: Path) -> None:
        """Add this rank's counts to a checkpoint, unless the run resumed from a checkpoint without counts."""
        place = self._place
        earlier = self._attempt.counted or Counts()  # the counts of all ranks in earlier executions
        if self._attempt.start is not None and self._attempt.counted is None:
            return
        sent = self._read_sent_bytes()
        sent[SENT] += self._served_bytes()
        sent.subtract(self._repeated)
        measures = earlier.new_of(place.measures)  # without one-time measures, such as memory, that `earlier` has
        counts = Counts.of_rank(place.rank, place.totals() | sent, place.interleaving.num_claims, measures)
        counts += Counts(curves=self._list_curves())
        if place.rank == 0:  # the ranks' files are added up, so only one may hold the earlier counts
            counts = earlier + counts
        counts.write(folder, place.rank)

    def _read_sent_bytes(self) -> Counter[str]:
        totals = self._place.totals()
        return Counter({key: totals.get(key, 0) for key in (SENT, THROUGH_HOST)})

    def _leave_out(self, sent: Counter[str]) -> None:
        """Take bytes out of this rank's running count, and report all such bytes so far under `goodput/repeated_`."""
        self._repeated += sent
        self._place.leave_out_bytes(sent[SENT])
        for key, size_bytes in self._repeated.items():
            self._place.measures[f"{REPEATED}{key} {self._place.rank}"] = Conclusion(size_bytes)
