"""Finds the learning rates of a run and its baseline by trials.

    1. Without a target, one is taken from sequential training, as in a tuning.
    2. The baseline's rates race to the target.
    3. The run's rates race from the baseline's winner, and a default budget grows until the winner arrives within it.

Each winner is rehearsed with another seed, and its rate is halved if it then fails.
A large or slow model gets no target and no race. A few short trials choose each of its rates by their loss, and the
run takes half of the best one, since a rate that leads early may blow up later.
"""

import math
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from harness.budget import USUAL_OBSERVATIONS, Budget
from harness.runner.baselines import size
from harness.runner.baselines.setups import make_baseline
from harness.runner.baselines.taken_target import count_budget_epochs
from harness.runner.baselines.trials import MOST_EPOCHS, compute_step_epochs
from harness.runner.baselines.tuned import ROOM
from harness.runner.checks.budget import why_length_matters
from harness.runner.defaults.batch import count_global_batch
from harness.runner.defaults.keys import EPOCHS
from harness.runner.defaults.rate import count_stale_updates
from harness.runner.found_rates import FoundRates
from harness.runner.rates.kept import search_once
from harness.runner.rates.trials import NoTrials, SearchFailed, Trials
from harness.runner.setup import Setup
from harness.target import Target
from harness.terminal.progress import Progress
from harness.tuning.learning_rate import COARSE, RateSearch, point_of
from harness.tuning.level import ROUGH_STEPS, Learning, climb_rates, find_best_learning, find_rough_learning
from harness.tuning.rehearsal import rehearse
from harness.tuning.stale_rate import lower_unstable_rate
from harness.tuning.trials import Search

BUDGET_FACTOR = 2.0  # a default budget is at least this multiple of the winner's epochs, since the run has another seed
BASELINE_ROOM = 4.0  # the baseline's trials take at most this multiple of a default budget
LONGER_SCHEDULES = 3  # the most times that a default budget is doubled, if the schedule follows it
BRIEF_TRIALS = 4  # the most trials for each rate of a large or slow model
BRIEF_FRAC = 0.25  # each of them takes at most this fraction of the budget
BRIEF_MARGIN = 2.0  # the best rate of these trials is divided by this
STALE_STEPS = 16  # a short trial has at least this many steps of each asynchronous worker


@dataclass(frozen=True)
class RaceWinner:
    """The best learning rate of one setup.

    Args:
        budget_epochs: a budget in which that rate reaches the target; 0 if none is known.
        target_epochs: the epochs that its trial took to the target; 0 if it has not reached one.
    """

    rate: float
    budget_epochs: float = 0.0
    target_epochs: float = 0.0
    is_brief: bool = False


@dataclass(frozen=True)
class _Taken:
    """The fields of a `Learning`; None if no target can be taken."""

    learning: dict[str, float] | None


class RunSearch:
    """The searches of one checked run. Each raises `SearchFailed` if its trials crash, or learn nothing."""

    def __init__(self, setup: Setup, progress: Progress) -> None:
        self._setup = setup
        self._progress = progress
        baseline = make_baseline(setup)
        self._baseline_epochs = min(baseline.epochs, count_budget_epochs(setup))
        self._baseline = _set_epochs(baseline, self._baseline_epochs)
        self._baseline_trials = Trials(self._baseline, self._baseline_epochs, progress)
        self._has_default_budget = EPOCHS in setup.suited or not setup.settings.budget.limits_samples

    def find_learning(self) -> Learning | None:
        """Return the sequential run that gives the target; None for a large or slow model."""

        def search() -> _Taken:
            begin = partial(find_best_learning, "", *self._list_learning_arguments(self._setup.settings.target))
            with suppress(NoTrials):
                return _Taken(vars(self._baseline_trials.run(begin, "taking a target from sequential training")))
            return _Taken(None)

        fields = search_once(self._name("target"), self._baseline, _Taken, search).learning
        return None if fields is None else Learning(**fields)

    def find_rates(self, target: Target) -> FoundRates:
        """Return the rates with which the baseline and the run reach a target in the fewest samples."""
        baseline = _set_target(self._baseline, target)
        if self._is_baseline_rate_unused():
            of_baseline = RaceWinner(baseline.algorithm.learning_rate, is_brief=True)
        else:
            search = partial(self._search_baseline, target)
            of_baseline = search_once(self._name("baseline"), baseline, RaceWinner, search)
        run = _set_target(_set_epochs(self._setup, count_budget_epochs(self._setup)), target)
        of_run = of_baseline
        if run.algorithm != baseline.algorithm or of_baseline.is_brief:
            of_run = search_once(self._name("run"), run, RaceWinner, partial(self._search_run, run, of_baseline))
        rates = FoundRates(of_run.rate, of_baseline.rate, is_brief=of_run.is_brief)
        if EPOCHS not in self._setup.suited:
            return rates
        baseline_epochs = max(self._baseline_epochs, of_baseline.budget_epochs)
        return replace(rates, epochs=max(run.epochs, of_run.budget_epochs), baseline_epochs=baseline_epochs)

    def lower_rate(self) -> FoundRates:
        """Return the user's rate for the baseline. The run's is lower if stale updates make that rate unstable."""
        rate = self._setup.algorithm.learning_rate
        run = _set_target(_set_epochs(self._setup, count_budget_epochs(self._setup)), Target(None))

        def search() -> RaceWinner:
            epochs = min(run.epochs, 2 * _count_short_steps(run) * compute_step_epochs(run))
            lowering = lower_unstable_rate("", rate, epochs, count_stale_updates(run))
            with suppress(NoTrials):
                return RaceWinner(Trials(run, epochs, self._progress).run_briefly(lowering, "trying stale updates"))
            return RaceWinner(rate)

        return FoundRates(search_once("stale", run, RaceWinner, search).rate, baseline_rate=rate)

    def _name(self, search: str) -> str:
        """Return the name of a search with all that decides its result, and that its `Origin` lacks."""
        budget = " with a default budget" if self._has_default_budget and search != "target" else ""
        return f"{search}{budget}{' of a large model' if self._setup.problem.is_large else ''}"

    def _is_baseline_rate_unused(self) -> bool:
        """Return whether the model is large, and its baseline is absent or gives only a throughput."""
        setup = self._setup
        is_short_or_absent = size.may_be_shortened(setup) or setup.settings.baseline == "none"
        return setup.problem.is_large and (is_short_or_absent or bool(size.why_no_room(self._baseline)))

    def _list_learning_arguments(self, target: Target) -> tuple[Target, float, float, float]:
        baseline = self._baseline
        return target, baseline.algorithm.learning_rate, self._baseline_epochs, compute_step_epochs(baseline)

    def _search_baseline(self, target: Target) -> RaceWinner:
        """Race from the best coarse rate, so that the winner is the same for a taken target and a typed one."""
        trials = self._baseline_trials
        label = "searching the baseline's learning rate"
        rate = self._baseline.algorithm.learning_rate
        if target.level is not None:
            with suppress(NoTrials):
                rough = trials.run(partial(find_rough_learning, "", *self._list_learning_arguments(target)), label)
                room = BASELINE_ROOM if self._has_default_budget else 1.0
                return _race(trials, label, target, rough.rate, self._baseline_epochs, room * self._baseline_epochs)
        return _try_briefly(trials, label, target, rate)

    def _search_run(self, run: Setup, of_baseline: RaceWinner) -> RaceWinner:
        """Race from the baseline's rate, which stale updates divide among them."""
        target = run.settings.target
        label = "searching the learning rate"
        rate = of_baseline.rate / 2 ** round(math.log2(count_stale_updates(run)))
        trials = Trials(run, self._baseline_epochs, self._progress)
        if not of_baseline.is_brief:
            may_grow = self._has_default_budget and of_baseline.target_epochs > 0
            most_epochs = max(run.epochs, min(MOST_EPOCHS, ROOM * run.epochs)) if may_grow else run.epochs
            batches = max(1.0, count_global_batch(run) / self._baseline.step_samples)
            first_epochs = 2 * batches * of_baseline.target_epochs or run.epochs  # twice the baseline's steps
            with suppress(NoTrials):
                winner = _race(trials, label, target, rate, first_epochs, most_epochs)
                for _ in range(LONGER_SCHEDULES if may_grow and why_length_matters(run) else 0):
                    if not winner.target_epochs:
                        trials = Trials(_set_epochs(run, 2 * trials.setup.epochs), run.epochs, self._progress)
                        winner = _race(trials, label, target, winner.rate, math.inf, math.inf)
                return winner
        return _try_briefly(trials, label, target, BRIEF_MARGIN * rate if of_baseline.is_brief else rate)


def _race(
    trials: Trials, label: str, target: Target, rate: float, first_epochs: float, most_epochs: float
) -> RaceWinner:
    """Return the winner of a race from `rate`. A schedule that follows the budget gives all trials that length."""
    setup = trials.setup
    follows_budget = bool(why_length_matters(setup))
    longest = setup.epochs if follows_budget else most_epochs
    first = longest if follows_budget else first_epochs

    def search() -> Search[RaceWinner]:
        best = yield from RateSearch("", (), longest).race(rate, first)
        if not best.first.reached:
            return RaceWinner(best.rate if best.first.left < 1 else rate)
        safe = yield from rehearse(best, longest, follows_budget)
        budget_epochs = setup.epochs if follows_budget else float(math.ceil(BUDGET_FACTOR * safe.epochs))
        return RaceWinner(safe.rate, budget_epochs, safe.epochs)

    return trials.run(search, label, target.level)


def _try_briefly(trials: Trials, label: str, target: Target, rate: float) -> RaceWinner:
    """Return a safe rate from a few short trials that begin at `rate`.

    Raises:
        SearchFailed: if no machine can run them.
    """
    setup = trials.setup
    step_epochs = compute_step_epochs(setup)
    epochs = min(_count_short_steps(setup) * step_epochs, max(BRIEF_FRAC * setup.epochs, size.FEW_STEPS * step_epochs))
    search = climb_rates("", target, [point_of(rate)], min(epochs, setup.epochs), COARSE, BRIEF_TRIALS)
    try:
        return RaceWinner(trials.run_briefly(search, label).rate / BRIEF_MARGIN, is_brief=True)
    except NoTrials:
        raise SearchFailed("torchrun and Slurm cannot run trials, and this model cannot have them simulated") from None


def _count_short_steps(setup: Setup) -> int:
    return max(ROUGH_STEPS, STALE_STEPS * count_stale_updates(setup))


def _set_epochs(setup: Setup, epochs: float) -> Setup:
    """Return a setup that trains for some epochs, without any other limit."""
    budget = Budget(epochs, USUAL_OBSERVATIONS)
    return replace(setup, settings=replace(setup.settings, budget=budget))


def _set_target(setup: Setup, target: Target) -> Setup:
    return replace(setup, settings=replace(setup.settings, target=target))
