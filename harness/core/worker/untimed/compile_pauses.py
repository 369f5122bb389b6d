"""Takes the time in which one real worker compiles off the clocks of the workers that wait for it.

The stages of a pipeline compile one after the other, since each needs the outputs of its neighbour. A waiting worker
cannot tell that from communication. So a worker publishes when it has compiled, and the others take that time off
their clocks afterwards.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from harness.core.contract.place import Place

_LOOK_S = 0.1  # the least seconds between two calls of `catch_up` in training, since each may query another host


class CompilePauses:
    """The times at which a worker and its peers have compiled.

    Attributes:
        peers: the ranks whose compiling this worker waits for; none in a run that compiles nothing.
    """

    def __init__(self, place: Place) -> None:
        self._place = place
        self.peers: Sequence[int] = ()
        self._own: list[tuple[float, float]] = []  # the begin and the end of each of this worker's compilations
        self._taken_off: dict[int, int] = {}  # by rank, the number of its compilations that are off this clock
        self._count = 0  # the compilations of all ranks at the last `catch_up`
        self._looked_s = 0.0  # the time of the last `catch_up`

    @contextmanager
    def compiling(self) -> Iterator[None]:
        """Stop this worker's clock for a block, and tell its peers at the end."""
        clock = self._place.clock
        with clock.paused():
            begin_s = clock.read_elapsed_s()
            yield
            if self.peers:
                self._own.append((begin_s, clock.read_elapsed_s()))
                self._place.put_value(f"compilations of {self._place.rank}", self._own)
                self._place.add("compilations", 1)

    def catch_up_if_due(self) -> None:
        """Call `catch_up`, unless that has just been done."""
        if self._place.clock.read_elapsed_s() >= self._looked_s + _LOOK_S:
            self.catch_up()

    def catch_up(self) -> None:
        """Take the compilations that the peers have finished off this worker's clock."""
        if not self.peers:
            return
        clock = self._place.clock
        count = self._place.add("compilations", 0)
        if count > self._count:
            for rank in self.peers:
                spans_s = self._place.get_value(f"compilations of {rank}") or []
                for begin_s, end_s in spans_s[self._taken_off.get(rank, 0) :]:
                    clock.pause_afterwards(begin_s, end_s)
                self._taken_off[rank] = len(spans_s)
        self._count = count
        self._looked_s = clock.read_elapsed_s()
