"""One worker climbs a ladder of batches, which gives a run its target, its baseline and its learning rate.

Apart from BatchNorm, n synchronous workers with a batch of b compute what one worker computes with n times b.
BatchNorm gets no check. In a perceptron with a global batch of 128 or 512, the best rate of one worker needed at most
1.04 times the steps of the best rate for workers with batches of 8 or 32.

    first rung   short trials find a rough rate, whose curve gives the target (`level.py`). That rate then races
    next rung    the batch doubles, and the rate of the rung below races against its double (`learning_rate.py`)
    baseline     the rung that is fastest on the run's hardware. The climb ends if the next cannot win, or two have lost
    row          a synchronous one takes the rate of its rung. Any other races from the nearest rung

All functions here depend only on the results of their trials. They ask again for trials that have run, which a journal
answers. So the rows of a sweep or a tuning share the rungs, and an interrupted search goes on.
"""

import math
from collections.abc import Callable, Hashable
from dataclasses import dataclass, replace
from typing import Literal

from harness.tuning.curves import find_epochs_to
from harness.tuning.learning_rate import BestRate, Race
from harness.tuning.level import FirstRung, find_rough_rate, read_learning
from harness.tuning.trials import BATCH, EPOCHS, RATE, SEEDS, TIMED_RATE, Result, Search, Settings, Trial, run_one

ROOM = 2.0  # a trial may take this multiple of the epochs that a similar one suggests
MARGIN = 1.5  # a larger batch is taken only if the budget has this multiple of the epochs that it needs
LEAST_GROWTH = 1.15  # twice the batch is expected to need at least this multiple of the samples
REACH = 4  # no rung has more than this multiple of the best batch so far; one slower rung may be bad luck
SCHEDULE_FRAC = 0.75  # if the search chooses the length of a schedule, the target must lie within this part of it
LONGER_SCHEDULES = 3  # the most times that a race doubles that length

# How a run relates to the rungs: it computes what its rung does, it resembles it, or only one of them has a kernel.
type Kinship = Literal["equal", "similar", "foreign"]


@dataclass(frozen=True)
class Question:
    """A run whose learning rate is searched. A case identifies a run, except its searched settings, seed and length.

    Args:
        case: the case on which trials are timed.
        cheap_case: a case that trains identically but is cheaper to run, for trials that only count epochs.
        rate: the first guess.
        others: the other searched settings, with the values to start from. Integers stay integers.
        batch, step_epochs: a worker's batch with these values, and the epochs of one step.
        epochs: the budget.
        least_batch, most_batch: the limits of a searched batch.
        num_batches: the batches of all workers in a step.
        stale_updates: the updates that are computed at a time and then added up, and so share the rate.
    """

    case: Hashable
    cheap_case: Hashable
    rate: float
    others: Settings
    batch: int
    step_epochs: float
    epochs: float
    least_batch: int = 1
    most_batch: float = math.inf
    kinship: Kinship = "similar"
    num_batches: float = 1
    stale_updates: int = 1


@dataclass(frozen=True)
class Rung:
    """Some settings, and the best learning rate for them.

    Args:
        others: the settings other than the learning rate.
        has_risen: whether the rate is above that of the rung below.
    """

    others: Settings
    best: BestRate
    has_risen: bool = True

    @property
    def batch(self) -> int:
        """The batch size; 1 for a native kernel, whose batch is no setting."""
        return int(dict(self.others).get(BATCH, 1))

    @property
    def has_arrived(self) -> bool:
        """Whether the best rate reaches the target."""
        return self.best.epochs < math.inf


@dataclass(frozen=True)
class Ladder:
    """The rungs of one sequential case.

    Args:
        start: the first rung, with the target.
        first_epochs, most_epochs: the length of the longest trial on the first rung, and of any other.
        rate, curve: the rough rate and its trial, if taking the target has found them already.
    """

    start: FirstRung
    first_epochs: float = math.inf
    most_epochs: float = math.inf
    rate: float | None = None
    curve: Result | None = None

    def find_first_rung(self) -> Search[Rung]:
        """Return the first rung. Raise `NothingLearns` if no rate improves the metric."""
        start = self.start
        assert start.target.level is not None
        rate = self.rate or (yield from find_rough_rate(start, start.short_epochs))
        known = None
        if self.curve is not None:
            epochs = find_epochs_to(self.curve.curve, start.target.level, start.target.rises)
            known = replace(self.curve, epochs=epochs, left=0.0) if 0 < epochs < math.inf else None

        def run(race: Race) -> Search[BestRate]:
            opening = race.open(rate, start.epochs, start.short_epochs / 4)
            return race.run(opening, result=known if race.others == start.others else None)

        return (yield from self._fit_schedule(start.case, start.others, run, self.first_epochs))

    def find_rung(self, batch: float) -> Search[Rung]:
        """Return the rung that is nearest to a global batch, or the last one before it that reaches the target."""
        rung = yield from self.find_first_rung()
        while rung.has_arrived and BATCH in dict(rung.others) and abs(math.log2(batch / rung.batch)) > 0.5:
            following = yield from self._step(rung, 2 if batch > rung.batch else 0.5)
            if not following.has_arrived:
                break
            rung = following
        return rung

    def find_fastest(self, timed_case: Hashable, most_batch: float) -> Search[Rung]:
        """Return the rung that reaches the target in the least time on the hardware of a case."""
        rung = best = yield from self.find_first_rung()
        if not rung.has_arrived or BATCH not in dict(rung.others):
            return rung
        best_s = rung.best.epochs * (yield from time_steps(timed_case, ((BATCH, rung.batch),))).epoch_s
        while self.has_margin(rung) and best_s < math.inf and 2 * rung.batch <= min(most_batch, REACH * best.batch):
            epoch_s = (yield from time_steps(timed_case, ((BATCH, 2 * rung.batch),))).epoch_s
            if LEAST_GROWTH * rung.best.epochs * epoch_s >= best_s:  # the next rung cannot win, or does not fit
                break
            rung = yield from self._step(rung, 2)
            if rung.best.epochs * epoch_s < best_s and self.has_margin(rung):
                best = rung
                best_s = rung.best.epochs * epoch_s
        return best

    def lower_target(self, first: Rung, row: Rung) -> Ladder:
        """Return the ladder to a target that the first rung and a row both reach, since the first has missed ours."""
        target = self.start.target
        curves = first.best.first.curve, row.best.first.curve
        if min(map(len, curves)) < 2:  # a trial has failed
            return self
        levels = [read_learning(first.best.rate, curve, target).level for curve in curves]
        easier = min(levels) if target.rises else max(levels)
        start = replace(self.start, target=replace(target, value=easier))
        return replace(self, start=start, rate=first.best.rate, curve=first.best.first)

    def has_margin(self, rung: Rung) -> bool:
        """Return whether a rung reaches the target so early in the budget that another seed will reach it too."""
        return rung.has_arrived and MARGIN * rung.best.epochs <= self.most_epochs

    def find_row(self, row: Question, others: Settings) -> Search[Rung]:
        """Return the best rate of a run with some settings. Its `others` also have the length of its schedule."""
        if row.kinship == "foreign":
            start = FirstRung(row.cheap_case, others, self.start.target, row.rate, row.epochs, row.step_epochs)
            return (yield from Ladder(start, self.most_epochs, self.most_epochs).find_first_rung())
        batch = dict(others).get(BATCH, row.batch)
        rung = yield from self.find_rung(batch * row.num_batches)
        others += tuple(setting for setting in rung.others if setting[0] == EPOCHS)
        growth = batch * row.num_batches / rung.batch
        if row.kinship == "equal" and abs(math.log2(growth)) <= 0.5:
            return Rung(others, replace(rung.best, epochs=rung.best.epochs * math.sqrt(growth)))
        rate = rung.best.rate / 2 ** round(math.log2(row.stale_updates))
        return (yield from self.race_near(row.cheap_case, others, rate, rung, growth))

    def race_near(
        self, case: Hashable, others: Settings, rate: float, near: Rung, growth: float, rival: float | None = None
    ) -> Search[Rung]:
        """Race from a rate, for a case whose steps have `growth` times the samples of a rung's; see `Race.run`."""
        room = ROOM * max(1.0, growth)  # a larger batch needs at worst as many steps

        def run(race: Race) -> Search[BestRate]:
            if not near.has_arrived:
                return race.run(race.open(rate, self.start.epochs, self.start.short_epochs / 4), rival)
            epochs, value = race.find_hurdle(near.best.first)
            return race.run(
                race.open(rate, room * near.best.epochs, min(1.0, growth) * epochs, (room * epochs, value)), rival
            )

        return (yield from self._fit_schedule(case, others, run, self.most_epochs))

    def _step(self, rung: Rung, growth: float) -> Search[Rung]:
        """Return the rung with twice or half the batch of another."""
        others = tuple((dict(rung.others) | {BATCH: round(growth * rung.batch)}).items())
        rates = [rung.best.rate, growth * rung.best.rate]
        rate, rival = reversed(rates) if rung.has_risen else rates  # the likelier winner opens, since it runs whole
        following = yield from self.race_near(self.start.case, others, rate, rung, growth, rival)
        return replace(following, has_risen=following.best.rate > rung.best.rate)

    def _fit_schedule(
        self, case: Hashable, others: Settings, run: Callable[[Race], Search[BestRate]], most_epochs: float
    ) -> Search[Rung]:
        """Run a race. If the search chooses the length of the schedule, that doubles until a rate arrives in time."""
        values = dict(others)
        if EPOCHS not in values:
            return Rung(others, (yield from run(Race(case, others, self.start.target, most_epochs))))
        rungs = []
        for _ in range(LONGER_SCHEDULES + 1):
            race = Race(case, tuple(values.items()), self.start.target, SCHEDULE_FRAC * values[EPOCHS])
            rungs.append(Rung(race.others, (yield from run(race))))
            values[EPOCHS] *= 2
            if rungs[-1].has_arrived or values[EPOCHS] > most_epochs:
                break
        return rungs[-1] if rungs[-1].has_arrived else rungs[0]


def choose_row_batch(row: Question, baseline_batch: int) -> int:
    """Return the batch of a worker that suits the baseline's, and is no smaller than the row's own.

    A step costs a fixed time and a time for each sample, and the steps to the target fall towards a floor as the global
    batch grows. Their product is least at the baseline's batch, divided by the square root of the number of workers.

    >>> [choose_row_batch(Question("", "", 0.1, (), 32, 0.01, 10, num_batches=n), 256) for n in (1, 2, 4, 14, 64)]
    [256, 256, 128, 64, 32]
    """
    halvings = round(math.log2(row.num_batches) / 2)
    return max(row.batch, baseline_batch // 2**halvings)


def time_steps(case: Hashable, others: Settings) -> Search[Result]:
    """Time a case on its hardware, for a few steps."""
    return run_one(Trial(case, (*others, (RATE, TIMED_RATE)), SEEDS[0], 0.0, "timing"))
