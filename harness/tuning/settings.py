"""Finds the settings that reach the target in the least time, such as the batch size or the period.

One setting at a time moves along its grid for as long as that is faster. Each value gets its own learning rate (Shallue
et al., arXiv:1811.03600), and one run on the hardware to measure its time.
"""

import math
from collections.abc import Hashable, Mapping
from dataclasses import dataclass, field, replace

from harness.tuning.learning_rate import SEEDS, UNLUCKY, BestRate, RateSearch
from harness.tuning.trials import BATCH, RATE, Search, Settings, Trial, together

FIRST_STEPS = 16  # the length in steps of the first trials, if no similar case is known
BETTER = 0.98  # another value wins only if it takes less than this fraction of the best time
SLOWER = 6.0  # a neighbouring value is given up after this multiple of the best value's epochs


@dataclass(frozen=True)
class Question:
    """A case whose settings are to be tuned.

    Args:
        case: the case on which trials are timed.
        cheap_case: a case that trains identically but is cheaper to run, for trials that only count epochs.
        rate: the learning rate to start from.
        others: the other settings to tune, with the values to start from. Integers stay integers.
        step_epochs: the epochs of one step with these values.
    """

    case: Hashable
    cheap_case: Hashable
    rate: float
    others: Settings
    step_epochs: float


@dataclass(frozen=True)
class Tuned:
    """The best settings found for a `Question`.

    Args:
        others: the settings other than the learning rate.
        best: the result of the learning rate search with these settings.
        time_s: the time to the target as estimated from trials; infinite if it was missed. Picking the best biases it.
        steps: the steps to the target with the starting values of `others`.
        tried: the time to the target for each value of `others` that was tried.
    """

    others: Settings
    best: BestRate
    time_s: float
    steps: float = math.inf
    tried: Mapping[Settings, float] = field(default_factory=dict)

    @property
    def settings(self) -> Settings:
        """All tuned settings."""
        return (*self.others, (RATE, self.best.rate))


def tuned(question: Question, near: Tuned | None = None) -> Search[Tuned]:
    """Search for the best settings.

    Args:
        near: the result of a similar question, as for fewer workers. Its learning rate is tried first.
    """
    if near is not None and near.time_s < math.inf:
        best = yield from _at(question, question.others, near.best.rate, 1.5 * near.steps * question.step_epochs, True)
    else:
        best = yield from _at(question, question.others, question.rate, FIRST_STEPS * question.step_epochs, False)
    steps, tried, before = best.best.epochs / question.step_epochs, {best.others: best.time_s}, None
    while best.time_s < math.inf and before != best.others:
        before = best.others
        for key, _ in question.others:
            best = yield from _along(question, key, best, tried)
    return replace(best, steps=steps, tried=tried)


def neighbours(value: float) -> list[float]:
    """Return a value's neighbours on its grid: a factor of 2 away for integers, and sqrt(2) for other numbers.

    >>> neighbours(16), neighbours(1), neighbours(0.7)
    ([8, 32], [2], [0.495, 0.99])
    """
    if isinstance(value, int):
        return [each for each in (value // 2, 2 * value) if each]
    return [float(f"{value * 2**power:.3g}") for power in (-0.5, 0.5)]


def _along(question: Question, key: str, best: Tuned, tried: dict[Settings, float]) -> Search[Tuned]:
    """Move one setting for as long as a neighbour is faster."""
    while True:
        own, searches = dict(best.others), []
        for value in neighbours(own[key]):
            others = tuple((own | {key: value}).items())
            if not any(
                all(math.isclose(a, b, rel_tol=0.02) for (_, a), (_, b) in zip(others, each, strict=True))
                for each in tried
            ):
                epochs = best.best.epochs * (max(1.0, value / own[key]) if key == BATCH else 1.0)
                searches.append(_at(question, others, best.best.rate, 1.5 * epochs, True, SLOWER * epochs))
        found = yield from together(searches)
        tried |= {each.others: each.time_s for each in found}
        fastest = min(found, key=lambda each: each.time_s, default=best)
        if fastest.time_s >= BETTER * best.time_s:
            return best
        best = fastest


def _at(
    question: Question, others: Settings, rate: float, epochs: float, is_near: bool, most_epochs: float = math.inf
) -> Search[Tuned]:
    """Tune the learning rate for some values of the other settings, and time the best one."""
    best = yield from RateSearch(question.cheap_case, others, most_epochs).run(rate, epochs, is_near)
    if best.epochs == math.inf:
        return Tuned(others, best, math.inf)
    timed = best.first
    if question.case != question.cheap_case:
        (timed,) = yield [Trial(question.case, (*others, (RATE, best.rate)), SEEDS[0], UNLUCKY * best.epochs)]
    return Tuned(others, best, timed.time_s * best.epochs / timed.epochs if timed.reached else math.inf)
