"""Finds the settings that reach the target in the least time, such as the batch size or the period.

One setting at a time moves along its grid for as long as that is faster. Each value gets its own learning rate (Shallue
et al., arXiv:1811.03600). Its first trial runs on the hardware, which gives the time of an epoch, and a batch size that
is behind in that trial gets no other. Values are compared with one seed, the same for all, since the time changes
little near the best one.
"""

import math
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from harness.tuning.learning_rate import SEEDS, UNLUCKY, BestRate, RateSearch, point_of, rate_at
from harness.tuning.trials import BATCH, RATE, Result, Search, Settings, Trial

FIRST_STEPS = 16  # the length in steps of the first trials, if no similar case is known
BETTER = 0.98  # another value wins only if it takes less than this fraction of the best time
CLEARLY = 0.85  # a setting moves further only after a step to less than this fraction, since seeds vary by 10%
SLOWER = 3.0  # a neighbouring value is given up after this multiple of the best value's epochs
PROMISING = 1.1  # a batch size gets its own rate if its first trial takes at most this multiple of the best time
PROBE_ROOM = 1.2  # that trial is given up after this multiple of the most epochs with which it could win
NEAR_ROOM = 2.0  # the first trials may take this multiple of the epochs that a similar case suggests
_DECAYS = ("momentum", "outer_momentum", "beta1", "beta2")  # these average over 1 / (1 - value) steps


@dataclass(frozen=True)
class Question:
    """A case whose settings are to be tuned. A case identifies a run, except its tuned settings, seed and length.

    Args:
        case: the case on which trials are timed.
        cheap_case: a case that trains identically but is cheaper to run, for trials that only count epochs.
        rate: the learning rate to start from.
        others: the other settings to tune, with the values to start from. Integers stay integers.
        step_epochs: the epochs of one step with these values.
        least_batch: the smallest batch size to try.
    """

    case: Hashable
    cheap_case: Hashable
    rate: float
    others: Settings
    step_epochs: float
    least_batch: int = 1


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


def tuned(question: Question, near_epochs: float | None = None, confirms: bool = True) -> Search[Tuned]:
    """Search for the best settings.

    Args:
        near_epochs: the epochs to expect, if the question starts from the result of a similar one.
        confirms: whether the best learning rates of the best settings get further seeds.
    """
    if near_epochs is None:
        start = _Candidate(question, question.others, question.rate, FIRST_STEPS * question.step_epochs, is_near=False)
    else:
        start = _Candidate(question, question.others, question.rate, NEAR_ROOM * near_epochs)
        yield from start.probe(question.rate, NEAR_ROOM * near_epochs)
    yield from start.locate()
    tried = [start]
    best = start
    if start.found.time_s < math.inf:
        best = yield from _descend(start, tried)
    if confirms:
        rivals = [candidate for candidate in tried if candidate is not best and candidate.found.time_s < math.inf]
        rivals.sort(key=lambda candidate: candidate.found.time_s)
        yield from best.confirm()
        while best.found.time_s == math.inf and rivals:  # a further seed has missed the target
            best = rivals.pop(0)
            yield from best.confirm()
    return replace(best.found, tried={candidate.others: candidate.found.time_s for candidate in tried})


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


class _Candidate:
    """Values of the settings other than the learning rate, with the search for their learning rate.

    Args:
        rate, epochs, is_near: where that search starts; see `RateSearch.run`.

    Attributes:
        found: the best learning rate so far, and its time.
    """

    found: Tuned

    def __init__(
        self,
        question: Question,
        others: Settings,
        rate: float,
        epochs: float,
        is_near: bool = True,
        most_epochs: float = math.inf,
    ) -> None:
        self.question = question
        self.others = others
        self._rate = rate
        self._epochs = epochs
        self._is_near = is_near
        self._is_located = False
        self._search = RateSearch(question.cheap_case, others, most_epochs, is_brief=is_near or bool(others))
        self._probes: dict[Settings, Result] = {}  # the trials that `probe` has run
        self._epoch_s: float | None = None  # the time of an epoch on `question.case`, once it is known

    def probe(self, rate: float, epochs: float) -> Search[None]:
        """Time one trial on the hardware. The search for the learning rate then starts at its rate."""
        self._rate = rate_at(point_of(rate))
        settings = (*self.others, (RATE, self._rate))
        (result,) = yield [Trial(self.question.case, settings, SEEDS[0], float(f"{epochs:.3g}"))]
        self._probes[settings] = result
        if result.reached:
            self._epoch_s = result.time_s / result.epochs
        best = BestRate(self._rate, result.epochs, result, {self._rate: result.epochs})
        self.found = Tuned(self.others, best, result.time_s)

    def locate(self) -> Search[None]:
        """Find the best learning rate with one seed; see `RateSearch.locate`."""
        best = yield from self._reuse_probes(self._search.locate(self._rate, self._epochs, self._is_near))
        yield from self._time_rate(best)
        self._is_located = True

    def confirm(self) -> Search[None]:
        """Choose among the best learning rates with all seeds."""
        if not self._is_located:
            yield from self.locate()
        yield from self._time_rate((yield from self._reuse_probes(self._search.confirm())))

    def _reuse_probes(self, search: Search[BestRate]) -> Search[BestRate]:
        """Pass on the trials of a search, except those that a probe answers."""
        try:
            trials = next(search)
            while True:
                results = {trial: self._find_probe(trial) for trial in trials}
                missing = [trial for trial, result in results.items() if result is None]
                if missing:
                    results |= zip(missing, (yield missing), strict=True)
                trials = search.send([result for result in results.values() if result is not None])
        except StopIteration as end:
            best: BestRate = end.value
            return best

    def _find_probe(self, trial: Trial) -> Result | None:
        result = self._probes.get(trial.settings) if trial.seed == SEEDS[0] else None
        if result is None:
            return None
        has_held_target = result.reached and not result.is_cut_short
        return result if has_held_target or result.spent_epochs >= trial.stop_epochs else None

    def _time_rate(self, best: BestRate) -> Search[None]:
        """Set `found` to a learning rate and its time. If no trial on the hardware has arrived, one more is run."""
        case = self.question.case
        has_timed_trials = case == self.question.cheap_case  # otherwise the trials have only counted epochs
        timed = best.first
        if best.epochs < math.inf and (self._epoch_s is None or has_timed_trials):
            if not has_timed_trials:
                (timed,) = yield [Trial(case, (*self.others, (RATE, best.rate)), SEEDS[0], UNLUCKY * best.epochs)]
            self._epoch_s = timed.time_s / timed.epochs if timed.reached else None
        time_s = math.inf if self._epoch_s is None or best.epochs == math.inf else self._epoch_s * best.epochs
        self.found = Tuned(self.others, best, time_s)


def _descend(best: _Candidate, tried: list[_Candidate]) -> Search[_Candidate]:
    """Move one setting at a time while that is clearly faster, and return the best candidate. All go into `tried`."""
    settled: set[str] = set()  # the keys along which the best candidate does not move further
    while len(settled) < len(best.others):
        key = next(key for key, _ in best.others if key not in settled)
        before_s = best.found.time_s
        for others in reversed(_list_untried(best, key, tried)):  # if the larger value gains, the smaller one will not
            candidate = yield from _try_neighbour(best, others, key)
            tried.append(candidate)
            if candidate.found.time_s < BETTER * before_s:
                best = candidate
                break
        settled = set() if best.found.time_s < CLEARLY * before_s else settled | {key}
    return best


def _try_neighbour(best: _Candidate, others: Settings, key: str) -> Search[_Candidate]:
    """Search for the learning rate of settings that differ from the best ones in one key, while they can win."""
    rate = best.found.best.rate
    epochs = best.found.best.epochs
    if key != BATCH:
        candidate = _Candidate(best.question, others, rate, NEAR_ROOM * epochs, most_epochs=SLOWER * epochs)
        yield from candidate.probe(rate, NEAR_ROOM * epochs)
        yield from candidate.locate()
        return candidate
    growth = dict(others)[BATCH] / dict(best.others)[BATCH]
    limit = PROBE_ROOM * epochs * max(1.0, growth)  # twice the batch at best halves the time of an epoch
    candidate = _Candidate(best.question, others, rate, limit, most_epochs=SLOWER * limit)
    yield from candidate.probe(rate * math.sqrt(growth), limit)  # a larger batch usually allows a larger rate
    if growth > 1 and candidate.found.time_s == math.inf:  # the rate may have been at its limit already
        yield from candidate.probe(rate, limit)
    if candidate.found.time_s <= PROMISING * best.found.time_s:
        yield from candidate.locate()
    return candidate


def _list_untried(centre: _Candidate, key: str, tried: Sequence[_Candidate]) -> list[Settings]:
    """Return the settings that differ from a candidate's by one step of one setting, and have not been tried."""
    values = dict(centre.others)
    next_values = _list_next_values(key, values[key])
    if key == BATCH:
        next_values = [value for value in next_values if value >= centre.question.least_batch]
    near = [tuple((values | {key: value}).items()) for value in next_values]
    return [others for others in near if not any(_are_alike(others, candidate.others) for candidate in tried)]


def _are_alike(first: Settings, second: Settings) -> bool:
    """Return whether two settings differ only by rounding. Decays such as 0.99 and 0.995 are compared as 1 - value."""
    pairs = ((1 - a, 1 - b) if _is_decay(key) else (a, b) for (key, a), (_, b) in zip(first, second, strict=True))
    return all(math.isclose(a, b, rel_tol=0.02) for a, b in pairs)
