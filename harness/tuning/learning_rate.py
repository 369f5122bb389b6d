"""Finds the learning rate that reaches the target in the fewest epochs.

Rates lie on a grid with steps of sqrt(2), which is widened until the best one is inside (Charles et al., "Scaling Laws
for DiLoCo", arXiv:2503.09799). Unlike in that paper, few points of the grid are run, and most of them briefly:

    race      the leader meets its double and its half. A rival that is behind three quarters of the way to the target
              is given up there, and one that arrives first becomes the leader
    lengthen  while no rate arrives, the one that has come closest leads, and the trials grow longer
    refine    in a tuning, the winner meets its neighbours on the grid with several seeds

The fastest rate lies near the limit of stability, where one seed may be lucky. So a higher rate must be clearly faster.
"""

import math
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, replace
from statistics import geometric_mean, stdev

from harness.target import Target
from harness.tuning.curves import find_epochs_to, go_part_way, measure_way
from harness.tuning.trials import RATE, SEEDS, Result, Search, Settings, Trial, round_epochs, run_one

DOUBLE = 2  # the grid points between a learning rate and its double
COARSE = 4  # the grid points between two learning rates of the first, coarse search
FURTHEST = 48  # the most grid points that a search moves from its first learning rate: a factor of 16 million
WAY = 0.75  # a race is decided at this fraction of the way to the target
UNIT_FACTOR = 5.0  # the unit of that way's scale is at most this multiple of the target, which may be tiny
CAUTION = 1.1  # twice the rate wins only if it is faster by this factor
BEHIND = 1.25  # a rival is given up after this multiple of the leader's epochs, in which a winner holds the target
GROWTH = 3.0  # the factor by which trials get longer while none reaches the target
HOPE = 3.0  # they grow only if, at their present pace, growing this many times would take them to the target
PATIENT_EPOCHS = 10.0  # trials shorter than this grow even without progress, since a loss may begin flat
UNLUCKY = 3.0  # a further seed is given up after this multiple of the winner's epochs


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
        tried: the mean epochs to the target for each rate that was tried; infinite if it missed or fell behind.
    """

    rate: float
    epochs: float
    first: Result
    tried: dict[float, float]


@dataclass(frozen=True)
class Race:
    """The trials of one case that differ only in their learning rate. A point is the index of a rate on the grid.

    Args:
        others: the trials' settings other than the learning rate.
        most_epochs: the length of the longest trial.
    """

    case: Hashable
    others: Settings
    target: Target
    most_epochs: float = math.inf

    def run(self, opening: Trial, rival: float | None = None, result: Result | None = None) -> Search[BestRate]:
        """Return the winner of a race that begins with a trial of `open`.

        Args:
            rival: the only other rate to try, if one of the two reaches the target. None lets the leader meet both its
                neighbours, for as long as it changes.
            result: the result of the opening trial, if that is known.
        """
        results = {point_of(dict(opening.settings)[RATE]): result or (yield from run_one(opening))}
        while True:
            yield from self._meet_rivals_(results, opening, rival)
            leader = _find_leader(results)
            if results[leader].reached or not self._may_arrive_later(results[leader], opening):
                tried = {rate_at(point): results[point].epochs for point in sorted(results)}
                return BestRate(rate_at(leader), results[leader].epochs, results[leader], tried)
            opening = self.open(rate_at(leader), GROWTH * opening.stop_epochs, opening.first_epochs)
            # Longer trials favour lower rates, whose noise lets them come closer.
            results = {point: result for point, result in results.items() if point > leader}
            results[leader] = yield from run_one(opening)

    def _may_arrive_later(self, result: Result, trial: Trial) -> bool:
        """Return whether a longer trial, without a hurdle, may reach the target that a trial has missed."""
        if result.left == math.inf:
            return False
        if trial.hurdle is not None and result.curve and result.curve[-1][0] < trial.stop_epochs:
            return True
        if trial.stop_epochs >= self.most_epochs or result.spent_epochs == math.inf:
            return False
        if not result.curve:
            return True
        assert self.target.level is not None
        epochs, value = result.curve[-1]
        _, earlier = max(point for point in result.curve if point[0] <= epochs / GROWTH)
        pace = measure_way(earlier, value, self._unit)  # the way that the last growth has added
        way_left = measure_way(value, self.target.level, self._unit)
        is_near = pace != 0 and 0 <= way_left / pace <= HOPE
        return is_near or trial.stop_epochs < PATIENT_EPOCHS

    @property
    def _unit(self) -> float:
        """The unit of the scale on which the way to the target is measured (`curves.py`)."""
        return min(1.0, UNIT_FACTOR * abs(self.target.level or 0.0)) or 1.0

    def open(self, rate: float, epochs: float, first_epochs: float, hurdle: tuple[float, float] | None = None) -> Trial:
        """Return a trial of this race with the first seed. `Trial` explains the arguments."""
        settings = (*self.others, (RATE, rate_at(point_of(rate))))
        epochs = min(round_epochs(epochs), self.most_epochs)
        hurdle = hurdle and (round_epochs(hurdle[0]), float(f"{hurdle[1]:.6g}"))
        return Trial(self.case, settings, SEEDS[0], epochs, "race", round_epochs(first_epochs), hurdle)

    def find_hurdle(self, result: Result) -> tuple[float, float]:
        """Return the epochs and the value at which a race against a trial that has arrived is decided."""
        assert self.target.level is not None
        if not result.curve:  # the journal of an earlier release has none, so the race is decided at the target
            return result.epochs, self.target.level
        value = go_part_way(result.curve[0][1], self.target.level, WAY, self._unit)
        return min(result.epochs, find_epochs_to(result.curve, value, self.target.rises)), value

    def refine(self, best: BestRate) -> Search[BestRate]:
        """Move a race's winner by single points of the grid, while that is faster in the mean of all seeds."""
        longest = UNLUCKY * best.epochs
        centre = point_of(best.rate)
        results: dict[int, list[Result]] = {}
        while points := [point for point in (centre, centre + 1, centre - 1) if point not in results]:
            trials = []
            for point in points:
                trial = self.open(rate_at(point), longest, best.epochs / 3)
                trials += [replace(trial, seed=seed) for seed in SEEDS]
            answers = iter((yield trials))
            results |= {point: [next(answers) for _ in SEEDS] for point in points}
            centre = min(sorted(results), key=lambda point: _score_seeds(results[point], longest))
        means = {rate_at(point): geometric_mean(result.epochs for result in results[point]) for point in results}
        tried = dict(sorted((best.tried | means).items()))
        return BestRate(rate_at(centre), tried[rate_at(centre)], results[centre][0], tried)

    def _meet_rivals_(self, results: dict[int, Result], opening: Trial, rival: float | None) -> Search[None]:
        """Add the trials of the leader's neighbours to the results, one at a time, until it has met them all."""
        start = point_of(dict(opening.settings)[RATE])
        repeated = set()
        while True:
            leader = _find_leader(results)
            best = results[leader]
            # A leader runs again if it has only touched the target, or was past it at its first evaluation.
            if leader not in repeated and best.reached and (best.is_cut_short or _is_coarse(best)):
                repeated.add(leader)
                longer = self.open(rate_at(leader), UNLUCKY * best.spent_epochs, best.epochs / 8)
                results[leader] = yield from run_one(longer)
                continue
            if len(results) > 2 and all(result.has_crashed or result.is_refused for result in results.values()):
                return
            if best.reached:
                rivals = [leader - DOUBLE, leader + DOUBLE] if rival is None else [point_of(rival)]
            elif best.left < 1:
                rivals = [leader - DOUBLE, leader + DOUBLE]
            else:  # every rate has made the metric worse
                rivals = [min(results) - DOUBLE]
            rivals = [point for point in rivals if point not in results and abs(point - start) <= FURTHEST // 2]
            if not rivals:
                return
            trial = self.open(rate_at(rivals[0]), opening.stop_epochs, opening.first_epochs, opening.hurdle)
            if best.reached:
                hurdle = self.find_hurdle(best)
                trial = self.open(rate_at(rivals[0]), BEHIND * best.epochs, 0.75 * hurdle[0], hurdle)
            results[rivals[0]] = yield from run_one(trial)


def _is_coarse(result: Result) -> bool:
    return len(result.curve) > 1 and result.epochs < result.curve[1][0]


def _find_leader(results: dict[int, Result]) -> int:
    """Return the point whose trial needed the fewest epochs, or else came closest to the target."""

    def rank(point: int) -> tuple[float, float, int]:
        return results[point].epochs * CAUTION ** (point / DOUBLE), results[point].left, point

    return min(results, key=rank)


def _score_seeds(results: Sequence[Result], longest_epochs: float) -> float:
    """Return the mean epochs of some seeds, raised by one standard error. A miss counts as twice the longest trial."""
    logarithms = [math.log(min(result.epochs, 2 * longest_epochs)) for result in results]
    return math.exp(sum(logarithms) / len(logarithms) + stdev(logarithms) / math.sqrt(len(logarithms)))
