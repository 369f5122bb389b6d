"""Takes the probes of a native kernel only where a chunk ends, however the evaluation points cut it into pieces."""

from bisect import bisect_right
from collections.abc import Sequence

from typing_extensions import override

from harness.core.worker.observing.observer import Observer


class ChunkObserver(Observer):
    """An observer of a common model, whose probes are due by the samples of finished chunks."""

    @override
    def _pass_probes(self, before: int) -> Sequence[int]:
        finished = self._program.in_flight.count_finished(self._place.rank, before, self._seen[0])
        first, passed = (bisect_right(self._probes, samples) for samples in finished)
        if first < passed and self._probes[passed - 1] >= self._place.probes_from:
            return [passed - 1]
        return ()
