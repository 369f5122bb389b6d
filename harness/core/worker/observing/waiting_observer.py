"""The observer for simulated workers whose next step depends on an evaluation; see `feedback.py`."""

from collections.abc import Sequence
from typing import override

from harness.core.worker.observing.observer import Observer


class WaitingObserver(Observer):
    """Takes snapshots as usual, and then waits with all other workers until the runner has evaluated them."""

    @override
    def _take_due_snapshots(self, before: int) -> None:
        super()._take_due_snapshots(before)
        if self._milestones.count_until(before) == self._milestones.count_until(self.samples):
            return
        place = self._place
        place.settle_model()
        place.barrier(place.num_workers)
        with place.clock.paused():
            self.feedback.add_evaluation(self.samples, place.evaluate_snapshots())

    @override
    def _snapshot(self, milestones: Sequence[int], probes: Sequence[int]) -> None:
        if self._own or self._place.rank == 0:  # the other workers count their samples only to know when to wait
            super()._snapshot(milestones, probes)
