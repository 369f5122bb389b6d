"""Finds a rough learning rate for one worker, and takes a target from that rate's curve.

**The target lies nine tenths of the way from the initial value of the metric to the best value that the curve has
within half of the budget.** `curves.py` says how a way is measured. Each part of that rule has its reason:

    half          a schedule that follows the budget cannot be lengthened, and parallel runs need more samples
    best value    a test loss rises again once the model begins to memorise
    nine tenths   the best value may lie on a noisy plateau, or at an accuracy of 1, which other seeds only touch

A tenth of a long way still leaves much to learn. So the target lies at most `MOST_WAY_LEFT` before the best value.
Otherwise a regression with unscaled targets could meet it by predicting their mean.
"""

import math
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, replace
from itertools import chain

from harness.errors import UserError
from harness.target import LOSS, Target
from harness.tuning.curves import find_best_value, find_unit, go_part_way, measure_way
from harness.tuning.learning_rate import COARSE, DOUBLE, FURTHEST, point_of, rate_at
from harness.tuning.trials import (
    RATE,
    SEEDS,
    TIMED_RATE,
    Curve,
    Result,
    Search,
    Settings,
    Trial,
    round_epochs,
    run_one,
    together,
)

TEST_LOSS = "eval/loss"
FRACTION = 0.9  # the target lies at this fraction of the way from the initial value to the best one
MOST_WAY_LEFT = 0.2  # on the logarithmic part of the scale, that is a factor of 1.22
ROUGH_FRAC = 1 / 16  # a short trial takes this fraction of the budget
ROUGH_STEPS = 32  # but it has at least this many steps, if half of the budget has them
MOST_ROUGH_STEPS = 128  # and at most this many
ALIKE = 0.1  # two short trials end alike if their ways differ by less than this fraction


class NothingLearns(UserError):
    """No learning rate improves the initial model."""


class TrialsCrash(NothingLearns):
    """Even the lowest rate ends with an error that is no divergence, so the fault probably lies in the user's code."""


@dataclass(frozen=True)
class Learning:
    """How far sequential training gets at one learning rate, and the target that follows from that.

    Args:
        epochs: the length of that training.
        initial, best: the metric's value for the initial model, and its best value.
        level: the value of the target.
    """

    rate: float
    epochs: float
    initial: float
    best: float
    level: float
    metric: str = LOSS

    def list_overrides(self) -> list[str]:
        """Return the overrides that give this metric and this level to a target without a value."""
        overrides = [] if self.metric == LOSS else [f"target.metric={self.metric}"]
        return [*overrides, f"target.{name_level(self.metric)}={self.level}"]

    def explain(self) -> str:
        """Return a phrase that says where the target comes from."""
        return (
            f"lies at least {FRACTION:.0%} of the way from the initial {self.metric} of {self.initial:.4g} to the "
            f"{self.best:.4g} that one worker reaches within {self.epochs:.3g} epochs at a rate of {self.rate:g}"
        )


def name_level(metric: str) -> str:
    """Return the field of a target that takes a level: `loss`, which a recipe can keep, or else `value`."""
    return "loss" if metric == LOSS else "value"


def choose_level(initial: float, best: float, unit: float = 1.0) -> float:
    """Return the value of the target, without the digits that hardly change its distance from the best value.

    >>> choose_level(2.3, 0.001), choose_level(1e6, 25.0), choose_level(0.1, 1.0), choose_level(-1.0, -1.2)
    (0.16, 31.0, 0.89, -1.18)
    """
    way = max(abs(measure_way(initial, best, unit)), MOST_WAY_LEFT)
    level = go_part_way(initial, best, max(FRACTION, 1 - MOST_WAY_LEFT / way), unit)
    margin = abs(level - best) or math.ulp(level)
    return round(level, -math.floor(math.log10(margin / 2)))


def read_learning(rate: float, curve: Curve, target: Target) -> Learning:
    """Return how far a rate has got on its curve, and the level that follows."""
    (_, initial), *_, (epochs, _) = curve
    best = find_best_value(curve, target.rises)
    return Learning(rate, epochs, initial, best, choose_level(initial, best, find_unit(curve)), target.metric)


@dataclass(frozen=True)
class FirstRung:
    """A case whose learning rate is searched from nothing.

    Args:
        others: the trials' settings other than the learning rate.
        target: gives the metric and its direction.
        rate: the first guess.
        epochs, step_epochs: the budget, and the epochs of one step.
    """

    case: Hashable
    others: Settings
    target: Target
    rate: float
    epochs: float
    step_epochs: float

    @property
    def short_epochs(self) -> float:
        """The length of a short trial."""
        steps = min(MOST_ROUGH_STEPS, max(ROUGH_STEPS, ROUGH_FRAC * self.epochs / self.step_epochs))
        return min(steps * self.step_epochs, self.epochs / 2)

    def make_trial(self, rate: float, epochs: float, first_epochs: float) -> Trial:
        """Return the trial that gives the curve of a rate."""
        settings = (*self.others, (RATE, rate))
        trial = Trial(self.case, settings, SEEDS[0], round_epochs(epochs), "curve", round_epochs(first_epochs))
        return replace(trial, metric=self.target.metric)

    def measure_gain(self, result: Result) -> float:
        """Return how far a trial has improved the metric; minus infinity after an error."""
        if not result.curve:
            return -math.inf
        rise = measure_way(result.curve[0][1], find_best_value(result.curve, self.target.rises))
        return rise if self.target.rises else -rise


def find_rough_rate(start: FirstRung, epochs: float, enough_trials: float = math.inf) -> Search[float]:
    """Return the rate that gets furthest in trials of some epochs. They move by factors of 4 while that helps.

    If no trial improves the metric, they are repeated with half of the budget, since a metric may begin flat.

    Args:
        enough_trials: the search ends after this many trials, as soon as one has improved the metric.

    Raises:
        NothingLearns: if those do not improve it either.
    """
    first = COARSE * round(point_of(start.rate) / COARSE)  # runs with similar guesses try the same rates
    results: dict[int, Result] = {}
    candidates = [first]
    while candidates:
        point = candidates[0]
        results[point] = yield from run_one(start.make_trial(rate_at(point), epochs, 0.75 * epochs))
        ways = {point: start.measure_gain(result) for point, result in results.items()}
        best = max(sorted(ways), key=ways.__getitem__)
        lowest = min(ways)
        if ways[best] > 0 and len(results) >= enough_trials:
            break
        if ways[best] > 0:
            candidates = [best + COARSE, best - COARSE]
            if ways[lowest] > (1 - ALIKE) * ways[best] and best != max(ways):
                candidates.append(lowest - COARSE)  # rates that are far too high all end with a constant prediction
        elif len(results) > 2 and all(result.has_crashed for result in results.values()):
            break
        else:  # the rates may all be too high, as for a pretrained model, or too low to move the metric
            candidates = [lowest - COARSE] if ways[max(ways)] < 0 else [max(ways) + COARSE, lowest - COARSE]
        candidates = [point for point in candidates if point not in results and abs(point - first) <= FURTHEST]
    if ways[best] > 0:
        return rate_at(best)
    if epochs < start.epochs / 2 and not results[lowest].error:
        return (yield from find_rough_rate(start, start.epochs / 2, enough_trials))
    raise _make_failure(results, start.target)


def find_learning(start: FirstRung) -> Search[tuple[Learning, Result]]:
    """Train a rough rate for half of the budget, and return the target that it gives, and the result of that trial.

    Raises:
        NothingLearns: if no rate improves the metric.
    """
    rough = point_of((yield from find_rough_rate(start, start.short_epochs)))
    results = {}
    for point in range(rough, rough - FURTHEST, -DOUBLE):  # a rate that leads early may diverge later
        trial = start.make_trial(rate_at(point), start.epochs / 2, start.short_epochs / 4)
        result = results[point] = yield from run_one(trial)
        if start.measure_gain(result) > 0:
            return read_learning(rate_at(point), result.curve, start.target), result
        if result.has_crashed and len(results) > 2:
            break
    raise _make_failure(results, start.target)


def find_easiest_learning(starts: Sequence[FirstRung], metrics: Sequence[str]) -> Search[Learning]:
    """Return the easiest of the targets that some cases give, which all of them can reach.

    Args:
        metrics: the target is on the first of these that training improves.

    Raises:
        NothingLearns: if no case improves any of them.
    """
    failures = []

    def try_start(start: FirstRung) -> Search[list[Learning]]:
        try:
            learning, _ = yield from find_learning(start)
        except NothingLearns as failure:
            failures.append(failure)
            return []
        return [learning]

    for metric in metrics:
        cases = [replace(start, target=replace(start.target, metric=metric)) for start in starts]
        if metric != metrics[-1]:
            one_step = yield from run_one(cases[0].make_trial(TIMED_RATE, cases[0].step_epochs, 0.0))
            if not one_step.curve:  # the problem lacks this metric
                continue
        learnings = list(chain.from_iterable((yield from together(list(map(try_start, cases))))))
        if learnings:
            choose = min if starts[0].target.rises else max
            return choose(learnings, key=lambda learning: (learning.level, learning.rate))
    raise failures[-1]


def _make_failure(results: dict[int, Result], target: Target) -> NothingLearns:
    lowest = min(results)
    if results[lowest].has_crashed:
        return TrialsCrash(f"the trials have failed: {results[lowest].error}")
    rates = f"no learning rate from {rate_at(lowest):g} to {rate_at(max(results)):g}"
    verb = "raises" if target.rises else "lowers"
    fix = "check the model and its loss, target.mode and the budget, or set algorithm.learning_rate"
    return NothingLearns(f"{rates} {verb} {target.metric}: {fix}")
