"""Keeps synchronous workers from passing a probe (an extra evaluation) that ends the run before all have reported it.

A worker waits here without spending virtual time. But the simulation's clock cannot go back, so an exchange between
two workers that have both waited may begin late. `SimulatedPlace.wait_for_probe` says when that cannot matter.
"""

from collections import Counter
from collections.abc import Callable
from math import inf

from hardware.simulated.engine.activity import Signal
from hardware.simulated.engine.engine import Engine


class ProbeWait:
    """The workers that wait before a step until the probe after the previous step is evaluated."""

    def __init__(self, engine: Engine, num_workers: int) -> None:
        self._engine = engine
        self._num_workers = num_workers
        self._arrivals = Counter[int]()  # the workers that have reached each step; it is dropped once all have
        self._waits: dict[int, tuple[Signal, Callable[[], bool]]] = {}  # by step: the wait's end, and `is_evaluated`

    def count_arrival(self, step: int) -> None:
        """Count a worker that is about to take a step."""
        self._arrivals[step] += 1
        if self._arrivals[step] == self._num_workers:
            del self._arrivals[step]

    def wait(self, step: int, is_evaluated: Callable[[], bool]) -> None:
        """Wait until the probe is evaluated, or it is clear that the other workers will not report it meanwhile."""
        if not self._waits:
            self._look_at(self._engine.env.now)
        ended, _ = self._waits.setdefault(step, (Signal(), is_evaluated))
        self._engine.wait(ended, "the evaluation of the last step", timed=False)

    def _look_at(self, time_s: float) -> None:
        behind_all_ranks = 2 * len(self._engine.activities)  # at one instant, the engine orders actions by rank
        self._engine.at(time_s, behind_all_ranks, self._end_waits)

    def _end_waits(self) -> None:
        """End a wait if its probe is evaluated, if all workers have reached its step, or if no event is left."""
        for step, (ended, is_evaluated) in sorted(self._waits.items()):
            if is_evaluated() or step not in self._arrivals or self._engine.next_s() == inf:
                del self._waits[step]
                self._engine.happen(ended)
        if self._waits:
            self._look_at(self._engine.next_s())  # check again after the next event
