"""Keeps synchronous workers from passing the probe that ends their run, while a slower worker has yet to report it.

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
        self._arrivals = Counter[int]()  # by step, until all workers have reached it
        self._waits: dict[int, tuple[Signal, Callable[[], bool]]] = {}  # by step, the end and the condition of a wait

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
        behind_all_ranks = 2 * len(self._engine.activities)
        self._engine.at(time_s, behind_all_ranks, self._end_waits)

    def _end_waits(self) -> None:
        """End the waits that are over, and look again after the next event."""
        for step, (ended, is_evaluated) in sorted(self._waits.items()):
            if is_evaluated() or step not in self._arrivals or self._engine.next_s() == inf:
                del self._waits[step]
                self._engine.happen(ended)
        if self._waits:
            self._look_at(self._engine.next_s())
