"""Takes a native kernel's probes only at the end of a chunk, even if the evaluation points cut it into pieces."""

from collections.abc import Sequence
from typing import override

from harness.core.worker.observing.observer import Observer


class ChunkObserver(Observer):
    """An observer of a common model. Its probes, the snapshots that locate the target, count only finished chunks."""

    @override
    def _pass_probes(self, before: int) -> Sequence[int]:
        """Return the last probe that the finished chunks have passed in this step, if the runner still needs it."""
        # A chunk (samples/chunks.py) may take several steps. These two sample counts leave out all unfinished chunks.
        began, ended = self._program.in_flight.count_finished(self._place.rank, before, self.samples)
        last_probe = self._probes.count_until(ended) - 1
        is_new = last_probe >= self._probes.count_until(began)
        return [last_probe] if is_new and self._probes.samples[last_probe] >= self._place.probes_from else ()
