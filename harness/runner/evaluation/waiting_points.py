"""Collects the workers' snapshots into evaluation points, which wait here until they become rows of the history."""

import threading

from harness.core.contract.observation import Observation
from harness.runner.evaluation.snapshots import Point, stamp_point

Key = tuple[int, int, int]  # samples, milestone (the index of the evaluation point) and updates


class WaitingPoints:
    """The points of one execution that have not been evaluated. Workers may add to them during an evaluation.

    Args:
        initial: the point that stands for the initial model; None if that has its row already.

    Attributes:
        points: the points that have all their snapshots.
        last: the latest of these, which stays here after its evaluation.
    """

    def __init__(self, num_workers: int, initial: Point | None = None) -> None:
        self._num_workers = num_workers
        self._initial = initial
        self._lock = threading.Lock()
        self._open: dict[int, Point] = {}  # the points that some worker has not reached yet, by milestone
        self.points = [initial] if initial else []
        self.last: Point = []

    @property
    def has_trained(self) -> bool:
        """Whether any point other than the initial one is waiting."""
        return any(point is not self._initial for point in self.points)

    def add(self, observation: Observation) -> None:
        """Add a snapshot, which is either that of the whole run or that of one worker."""
        with self._lock:
            earlier = self._open.pop(observation.milestone, [])
            point = [observation] if observation.member is None else [*earlier, observation]
            if observation.member is not None and len(point) < self._num_workers:
                self._open[observation.milestone] = point
                return
            self.points.append(point)
            if not self.last or make_key(point)[:2] >= make_key(self.last)[:2]:  # by samples, and then by milestone
                self.last = point

    def sort(self) -> int:
        """Put the points into the order of their rows, and return their number."""
        with self._lock:
            self.points.sort(key=make_key)
            return len(self.points)

    def discard_after(self, samples: int) -> None:
        """Discard the points after a checkpoint's sample count."""
        self.points = [point for point in self.points if stamp_point(point).samples <= samples]

    def clear(self) -> None:
        """Free all snapshots but those of `last`."""
        self.points = []
        self._open = {}


def make_key(point: Point) -> Key:
    """Return the counts that identify a point, and by which rows are ordered."""
    stamp = stamp_point(point)
    return stamp.samples, stamp.milestone, stamp.updates
