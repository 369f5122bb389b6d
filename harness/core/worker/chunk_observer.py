"""Takes the probes of a native kernel only where a chunk ends, however the evaluation points cut it into pieces."""

from bisect import bisect_right

from typing_extensions import override

from harness.core.contract.place import Place
from harness.core.worker.observer import Observer
from harness.core.worker.program import Program


class ChunkObserver(Observer):
    """An observer of a common model, whose probes are due by the samples of finished chunks."""

    def __init__(self, place: Place, program: Program) -> None:
        super().__init__(place, program)
        self._probes = ()  # `_take_due` of this class takes them

    @override
    def _take_due(self, before: int) -> None:
        grid = self._program.probes
        finished = self._program.in_flight.count_finished(self._place.rank, before, self._seen[0])
        first, passed = (bisect_right(grid, samples) for samples in finished)
        if first < passed and grid[passed - 1] >= self._place.probes_from:
            self._snapshot(passed - 1, None, is_probe=True)
        super()._take_due(before)
