"""Remembers the metrics of evaluated snapshots, so that a row of the history and a probe share one evaluation."""

from collections.abc import Callable, Mapping, Sequence

from harness.core.contract.observation import Observation
from harness.runner.evaluation.snapshots import Point, join_snapshots

Metrics = Mapping[str, float]


class EvaluatedPoints:
    """The results of evaluated points, without tensors. A point has the run's snapshot, or one from each worker."""

    def __init__(self) -> None:
        self._results: dict[frozenset, tuple[Metrics, Metrics]] = {}

    def evaluate(self, point: Point, evaluate_model: Callable[[Observation], Metrics]) -> tuple[Metrics, Metrics]:
        """Return the metrics of a point's model and its consensus distance. Equal snapshots are evaluated once."""
        key = _identify_snapshots(point)
        if key not in self._results:
            model, spread = join_snapshots(point)
            self._results[key] = evaluate_model(model), spread
        return self._results[key]

    def drop_known(self, points: Sequence[Point]) -> list[Point]:
        """Return the points that have not been evaluated."""
        return [point for point in points if _identify_snapshots(point) not in self._results]


def _identify_snapshots(point: Point) -> frozenset:
    return frozenset((snapshot.member, snapshot.samples, snapshot.host_s) for snapshot in point)
