"""Finds the settings that reach the target in the least time, such as the batch size or the period, for a tuning.

A tuning climbs the same ladder as a run's search. From that answer, one setting at a time moves along its grid for as
long as that is faster. Each value gets its own learning rate (Shallue et al., arXiv:1811.03600), and a timing on the
hardware. Values are compared with one seed, the same for all, since the time changes little near the best one. The rate
of the best values is then refined with further seeds.
"""

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from harness.tuning.ladder import Ladder, Question, choose_row_batch, time_steps
from harness.tuning.learning_rate import UNLUCKY, BestRate, Race
from harness.tuning.level import NothingLearns
from harness.tuning.trials import BATCH, RATE, Result, Search, Settings, run_one

BETTER = 0.98  # another value wins only if it takes less than this fraction of the best time
CLEARLY = 0.85  # a setting moves further only after a step to less than this fraction, since seeds vary by 10%
_DECAYS = ("momentum", "outer_momentum", "beta1", "beta2")  # these average over 1 / (1 - value) steps


@dataclass(frozen=True)
class Tuned:
    """The best settings found for a `Question`.

    Args:
        others: the settings other than the learning rate.
        best: the result of the learning rate search with these settings.
        time_s: the time to the target as estimated from trials; infinite if it was missed. Picking the best biases it.
        tried: the time to the target for each value of `others` that was tried.
    """

    others: Settings
    best: BestRate
    time_s: float
    tried: Mapping[Settings, float] = field(default_factory=dict)

    @property
    def settings(self) -> Settings:
        """All tuned settings."""
        return (*self.others, (RATE, self.best.rate))


def tune_settings(ladder: Ladder, baseline: Question, row: Question) -> Search[Tuned]:
    """Search for the best settings of a row. That may be the baseline itself, whose ladder all its rows share."""

    def try_values(others: Settings) -> Search[Tuned]:
        best = (yield from ladder.find_row(row, others)).best
        timed = best.first
        if timed.reached and row.kinship == "equal":  # all its steps take equally long
            timed = yield from time_steps(row.case, others)
        elif timed.reached and row.case != row.cheap_case:
            race = Race(row.case, others, ladder.start.target)
            timed = yield from run_one(race.open(best.rate, UNLUCKY * best.epochs, best.epochs / 2))
        if not timed.reached:
            best = replace(best, epochs=math.inf, first=timed)
        return Tuned(others, best, timed.epoch_s * best.epochs)

    try:
        best = yield from try_values((yield from _choose_start(ladder, baseline, row)))
        if best.time_s == math.inf and best.others != row.others:  # the row may refuse the baseline's batch
            best = yield from try_values(row.others)
        tried = [best] if best.time_s == math.inf else (yield from _descend(best, row, try_values))
    except NothingLearns as failure:
        result = Result(error=str(failure), is_refused=True)
        return Tuned(row.others, BestRate(row.rate, math.inf, result, {row.rate: math.inf}), math.inf)
    for best in tried:
        if best.time_s < math.inf:
            best = yield from _refine_rate(ladder, row, best)
        if best.time_s < math.inf:  # otherwise a further seed has missed the target
            break
    return replace(best, tried={candidate.others: candidate.time_s for candidate in tried})


def _choose_start(ladder: Ladder, baseline: Question, row: Question) -> Search[Settings]:
    """Return the values from which a row starts. A batch that it tunes follows the fastest rung."""
    values = dict(row.others)
    if BATCH in values and row.kinship != "foreign":
        fastest = yield from ladder.find_fastest(baseline.case, baseline.most_batch)
        values[BATCH] = choose_row_batch(row, fastest.batch)
    return tuple(values.items())


def _refine_rate(ladder: Ladder, row: Question, tuned: Tuned) -> Search[Tuned]:
    """Refine the rate of a row's best values. Rows that equal a rung share the trials of their global batch."""
    race = Race(row.cheap_case, tuned.others, ladder.start.target)
    global_batch = round(dict(tuned.others).get(BATCH, row.batch) * row.num_batches)
    if row.kinship == "equal" and BATCH in dict(ladder.start.others) and global_batch <= row.most_batch:
        race = Race(ladder.start.case, ((BATCH, global_batch),), ladder.start.target)
    best = yield from race.refine(tuned.best)
    return Tuned(tuned.others, best, tuned.time_s * best.epochs / tuned.best.epochs)


def _descend(best: Tuned, row: Question, try_values: Callable[[Settings], Search[Tuned]]) -> Search[list[Tuned]]:
    """Move one setting at a time while that is clearly faster. Return all that have arrived, the best one first."""
    tried = [best]
    settled: set[str] = set()  # the keys along which the best values do not move further
    while len(settled) < len(best.others):
        key = next(key for key, _ in best.others if key not in settled)
        before_s = best.time_s
        for value in reversed(_list_next_values(key, dict(best.others)[key])):  # if one gains, the other will not
            others = tuple((dict(best.others) | {key: value}).items())
            is_outside = key == BATCH and not row.least_batch <= value <= row.most_batch
            if is_outside or any(_are_alike(others, candidate.others) for candidate in tried):
                continue
            tried.append((yield from try_values(others)))
            if tried[-1].time_s < BETTER * before_s:
                best = tried[-1]
                break
        settled = set() if best.time_s < CLEARLY * before_s else settled | {key}
    arrived = [candidate for candidate in tried if candidate.time_s < math.inf]
    return sorted(arrived, key=lambda candidate: (candidate is not best, candidate.time_s))


def neighbours(value: float) -> list[float]:
    """Return a value's neighbours on its grid: a factor of 2 away for integers, and sqrt(2) for other numbers.

    >>> neighbours(16), neighbours(1), neighbours(0.7)
    ([8, 32], [2], [0.495, 0.99])
    """
    if isinstance(value, int):
        return [neighbour for neighbour in (value // 2, 2 * value) if neighbour]
    return [float(f"{value * 2**power:.3g}") for power in (-0.5, 0.5)]


def _list_next_values(key: str, value: float) -> list[float]:
    """Return the neighbours of a setting's value. For a momentum or one of Adam's betas, 1 - value doubles or halves.

    >>> _list_next_values("algorithm.optimizer.momentum", 0.9), _list_next_values("algorithm.optimizer.beta2", 0.999)
    ([0.8, 0.95], [0.998, 0.9995])
    >>> _list_next_values("algorithm.optimizer.momentum", 0.2)
    [0.1, 0.6]
    """
    if not _is_decay(key):
        return neighbours(value)
    lower = max(1 - 2 * (1 - value), value / 2)  # a small value halves, since some optimizers need one above 0
    higher = 1 - (1 - value) / 2
    return [round(neighbour, 12) for neighbour in (lower, higher)]


def _is_decay(key: str) -> bool:
    return key.rpartition(".")[2] in _DECAYS


def _are_alike(first: Settings, second: Settings) -> bool:
    """Return whether two settings differ only by rounding. Decays such as 0.99 and 0.995 are compared as 1 - value."""
    pairs = ((1 - a, 1 - b) if _is_decay(key) else (a, b) for (key, a), (_, b) in zip(first, second, strict=True))
    return all(math.isclose(a, b, rel_tol=0.02) for a, b in pairs)
