"""Finds the learning rate that reaches the target in the fewest epochs.

Rates lie on a grid with steps of sqrt(2), which is widened until the best one is inside (Charles et al., "Scaling Laws
for DiLoCo", arXiv:2503.09799). Unlike in that paper, few points of the grid are run, and most of them briefly:

    race       double or halve the rate while that helps, and stop each trial when it falls behind the best
    approach   while no trial arrives, three rates, a factor of 4 apart, move towards the lowest loss and grow longer
    refine     the race goes on with factors of sqrt(2)
    confirm    the best ones get more seeds, since a rate near the limit of stability may win by luck

A run whose rate nobody gave takes the winner of the race. A tuning takes all four steps.
"""

import math
from collections.abc import Hashable, Iterable
from dataclasses import dataclass, replace
from statistics import geometric_mean, stdev

from harness.tuning.trials import RATE, Result, Search, Settings, Trial

SEEDS = (10_001, 10_002, 10_003)  # the seeds of trials; the reported runs have other seeds
DOUBLE = 2  # the grid points between a learning rate and its double
COARSE = 4  # the grid points between two learning rates of the first, coarse search
FURTHEST = 48  # the most grid points that the search moves from its first learning rate: a factor of 16 million
GROWTH = 3.0  # the factor by which trials get longer while none reaches the target
BEHIND = 1.25  # a trial is given up after this multiple of the best one's epochs, in which a winner holds the target
CLOSE = 1.3  # a learning rate gets more seeds if it needs at most this multiple of the best one's epochs
UNLUCKY = 3.0  # a further seed is given up after this multiple of the best learning rate's epochs
STAGNANT = 0.9  # longer trials are stagnant if they leave more than this fraction of the previous gap to the target
DEEPEST = 9  # the most learning rates that the coarse search tries below its best one
PLATEAU_TRIALS = 3  # the most far lower rates that a race tries if its trials have all ended alike
PATIENT_EPOCHS = 10.0  # trials shorter than this grow even without progress, since a loss may begin flat


def rate_at(point: int) -> float:
    """Return the learning rate at a point of the grid.

    >>> rate_at(0), rate_at(1), rate_at(-20), point_of(0.15)
    (1.0, 1.41, 0.000977, -5)
    """
    return float(f"{2 ** (point / 2):.3g}")


def point_of(rate: float) -> int:
    """Return the point of the grid that is nearest to a learning rate."""
    return round(2 * math.log2(rate))


@dataclass(frozen=True)
class BestRate:
    """The result of a search for the learning rate.

    Args:
        rate: the best learning rate; if none reached the target, the one that came closest.
        epochs: that rate's epochs to the target, as the geometric mean over the trial seeds; infinite if it missed.
        first: the result of that rate's trial with the first seed.
        tried: the mean epochs to the target for each rate that was tried.
    """

    rate: float
    epochs: float
    first: Result
    tried: dict[float, float]


class RateSearch:
    """The search for the learning rate of one case (see `Trial`). A point is the index of a rate on the grid.

    Args:
        others: the trials' settings other than the learning rate.
        most_epochs: the length of the longest trial.
        is_brief: whether the search is one of several, such as one for each batch size. It then races with factors
            of sqrt(2) at once, and confirms only the best two rates.
    """

    def __init__(self, case: Hashable, others: Settings, most_epochs: float = math.inf, is_brief: bool = False) -> None:
        self._case = case
        self._others = others
        self._most_epochs = most_epochs
        self._is_brief = is_brief
        self._results: dict[tuple[int, int], Result] = {}  # by (grid point, seed)
        self._start = 0  # the point of the rate from which the search starts

    def run(self, rate: float, epochs: float, is_near: bool) -> Search[BestRate]:
        """Search, starting at `rate`, with first trials of `epochs` epochs.

        Args:
            is_near: whether `rate` and `epochs` come from a similar case, so that the coarse search may be skipped.
        """
        yield from self.locate(rate, epochs, is_near)
        return (yield from self.confirm())

    def locate(self, rate: float, epochs: float, is_near: bool) -> Search[BestRate]:
        """Run the first part of `run`, which finds the best learning rate of the grid with one seed."""
        self._start = point_of(rate)
        epochs = min(epochs, self._most_epochs)
        stride = 1 if self._is_brief else DOUBLE
        if is_near:
            yield from self._climb(stride, epochs)
        if not self._get_leader().reached:
            yield from self._approach(epochs)
        if self._get_leader().reached:
            yield from self._climb(stride, epochs)
            yield from self._climb(1, epochs)
        return self._summarize_point(self._find_best())

    def race(self, rate: float, epochs: float) -> Search[BestRate]:
        """Find the best learning rate near `rate` within a factor of 2. Unlike `locate`, this soon gives up a miss."""
        self._start = point_of(rate)
        epochs = min(epochs, self._most_epochs)
        yield from self._climb(DOUBLE, epochs)
        yield from self._leave_plateau(epochs)
        left_before = math.inf  # the leader alone trains longer, for as long as that halves its gap to the target
        while 0 < self._get_leader().left < left_before / 2 and epochs < self._most_epochs:
            left_before = self._get_leader().left
            epochs = min(GROWTH * epochs, self._most_epochs)
            yield from self._run_trials([self._find_best()], SEEDS[:1], epochs)
        if self._get_leader().reached:
            yield from self._climb(DOUBLE, epochs)
        return self._summarize_point(self._find_best())

    def confirm(self) -> Search[BestRate]:
        """Give more seeds to the best rates that `locate` has found, and return the best one over all seeds."""
        best = self._find_best()
        if self._get_first_result(best).reached:
            best = yield from self._confirm(best)
        return self._summarize_point(best)

    def _summarize_point(self, best: int) -> BestRate:
        tried = {rate_at(point): self._average_epochs(point) for point in self._list_points()}
        return BestRate(rate_at(best), self._average_epochs(best), self._get_first_result(best), tried)

    def _approach(self, epochs: float) -> Search[None]:
        """Move coarse trials towards the lowest loss, and lengthen them until one reaches the target or none can."""
        centre = self._find_best()
        left_before = 1.0  # the best `Result.left` of the shorter trials: the fraction of the gap that they left
        reach = 1  # the number of coarse rates that are tried below the centre; one is tried above it
        while True:
            points = [point for point in self._list_points_around(centre, COARSE, reach) if point <= centre + COARSE]
            yield from self._run_trials(points, SEEDS[:1], epochs)
            results = [self._get_first_result(point) for point in points]
            if any(result.reached for result in results) or all(result.is_refused for result in results):
                return
            best = min(points, key=lambda point: (self._get_first_result(point).left, abs(point - centre)))
            left = self._get_first_result(best).left
            if all(result.left > 1 for result in results):  # every rate has made the metric worse
                best = points[0]
            if best != centre and best in (points[0], points[-1]):  # a better rate may lie beyond the edge
                centre = best
                continue
            is_stagnant = left > STAGNANT * left_before
            is_spent = epochs >= self._most_epochs or self._get_first_result(best).spent_epochs == math.inf
            if is_spent or (is_stagnant and reach >= DEEPEST and epochs >= PATIENT_EPOCHS):
                return
            # Rates that are far too large end on a plateau, such as the loss of a constant prediction, where the best
            # rate is noise. So without progress, ever smaller rates are tried as well.
            centre = best
            left_before = left
            reach = min(3 * reach, DEEPEST) if is_stagnant else 1
            epochs = min(GROWTH * epochs, self._most_epochs)

    def _leave_plateau(self, epochs: float) -> Search[None]:
        """Try far lower rates while no trial has arrived, and the lowest rate is not clearly worse than the best."""
        for _ in range(PLATEAU_TRIALS):
            lowest = self._list_points()[0]
            leader = self._get_leader()
            is_worse = STAGNANT * self._get_first_result(lowest).left > leader.left
            if leader.reached or leader.is_refused or is_worse:
                return
            yield from self._run_trials([lowest - COARSE], SEEDS[:1], epochs)

    def _climb(self, stride: int, epochs: float) -> Search[None]:
        """Try the neighbours of the best point, one at a time and the higher one first, until neither is better.

        Args:
            epochs: the length of the trials as long as none has reached the target.
        """
        if not self._results:
            yield from self._run_trials([self._start], SEEDS[:1], epochs)
        while True:
            best = self._find_best()
            leader = self._get_first_result(best)
            limit = BEHIND * leader.epochs if leader.reached else epochs
            for point in reversed(self._list_points_around(best, stride, 1)):
                yield from self._run_trials([point], SEEDS[:1], limit)
                if self._find_best() != best:
                    break
            else:
                return

    def _confirm(self, best: int) -> Search[int]:
        """Run all seeds for the best points and for neighbours that come close, and return the best over all seeds."""
        epochs = self._get_first_result(best).epochs
        close = [point for point in self._list_points() if self._get_first_result(point).epochs <= CLOSE * epochs]
        points = sorted(close, key=lambda point: self._get_first_result(point).epochs)[: 2 if self._is_brief else 3]
        longest = UNLUCKY * epochs
        while True:
            yield from self._run_trials(points, SEEDS, longest)
            _, best = min((self._score(point, longest) * self._estimate_error(point), point) for point in points)
            neighbours = self._list_points_around(best, 1, 1)
            yield from self._run_trials(neighbours, SEEDS[:1], CLOSE * epochs)
            limit = CLOSE * self._score(best, longest)
            rivals: set[int] = set()  # the points that deserve all seeds too
            if not self._is_brief:
                rivals = {point for point in neighbours if self._get_first_result(point).epochs <= limit}
            if self._average_epochs(best) == math.inf and best - 1 >= min(close) - 2:  # a seed missed the target
                rivals.add(best - 1)  # so try the next smaller rate, down to two points below the close ones
            if rivals.issubset(points):
                return best
            points += sorted(rivals.difference(points))

    def _run_trials(self, points: Iterable[int], seeds: Iterable[int], epochs: float) -> Search[None]:
        """Run the trials for these points and seeds whose results at this length are not known yet."""
        # The length is rounded, so that a resumed search asks for exactly the same trials.
        epochs = float(f"{min(epochs, self._most_epochs):.3g}")
        keys = [(point, seed) for point in points for seed in seeds]
        keys = [key for key in keys if not _is_known(self._results.get(key), epochs)]
        if keys:
            trials = [self._make_trial(point, seed, epochs) for point, seed in keys]
            self._results |= zip(keys, (yield trials), strict=True)
        # The search must not follow a rate that only touches the target, so such a trial is repeated for longer.
        while self._get_leader().is_cut_short:
            best = self._find_best()
            longer = float(f"{UNLUCKY * self._get_first_result(best).spent_epochs:.3g}")
            (result,) = yield [self._make_trial(best, SEEDS[0], longer)]
            self._results[best, SEEDS[0]] = replace(result, is_cut_short=False)

    def _make_trial(self, point: int, seed: int, epochs: float) -> Trial:
        return Trial(self._case, (*self._others, (RATE, rate_at(point))), seed, epochs)

    def _list_points_around(self, centre: int, stride: int, reach: int) -> list[int]:
        points = range(centre - reach * stride, centre + reach * stride + 1, stride)
        return [point for point in points if abs(point - self._start) <= FURTHEST]

    def _list_points(self) -> list[int]:
        return sorted({point for point, _ in self._results})

    def _get_first_result(self, point: int) -> Result:
        return self._results.get((point, SEEDS[0]), Result())

    def _get_leader(self) -> Result:
        return self._get_first_result(self._find_best())

    def _find_best(self) -> int:
        """Return the point whose first trial needed the fewest epochs, or else came closest to the target."""
        results = {point: self._get_first_result(point) for point in self._list_points()}
        order = {point: (result.epochs, result.left, abs(point - self._start)) for point, result in results.items()}
        return min(order, key=lambda point: order[point], default=self._start)

    def _average_epochs(self, point: int) -> float:
        return self._score(point, math.inf)

    def _estimate_error(self, point: int) -> float:
        """Return one standard error of a point's mean, as a factor. Seeds vary most near the limit of stability."""
        results = (self._results.get((point, seed), Result()) for seed in SEEDS)
        logarithms = [math.log(result.epochs) for result in results if result.reached]
        return math.exp(stdev(logarithms) / math.sqrt(len(logarithms))) if len(logarithms) > 1 else 1.0

    def _score(self, point: int, missed_epochs: float) -> float:
        """Return the geometric mean of a point's epochs over its seeds. A miss counts as twice `missed_epochs`."""
        keys = [(point, seed) for seed in SEEDS]
        results = [self._results[key] for key in keys if key in self._results]
        epochs = [result.epochs if result.reached else 2 * missed_epochs for result in results]
        if epochs and 0 < min(epochs) <= max(epochs) < math.inf:
            return geometric_mean(epochs)
        return max(epochs, default=math.inf)


def _is_known(result: Result | None, epochs: float) -> bool:
    return result is not None and (result.reached or result.spent_epochs >= epochs)
