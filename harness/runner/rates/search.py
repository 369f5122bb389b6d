"""Finds the learning rates and the batches of a run and its baseline, on the ladder of `harness/tuning/ladder.py`.

A batch that the user has given stays, and the baseline then has it too. A default budget grows until the target lies
well within it.

A large or slow model gets no target and no ladder. A few short trials choose each of its rates by their loss, and the
run takes half of the best one, since a rate that leads early may blow up later.
"""

import math
from collections.abc import Sequence
from dataclasses import replace

from harness.budget import USUAL_OBSERVATIONS, Budget
from harness.errors import UserError
from harness.runner.baselines import size
from harness.runner.baselines.setups import make_baseline
from harness.runner.check import check_setup
from harness.runner.checks.budget import why_length_matters, why_no_early_end
from harness.runner.defaults.keys import UNTIL_TARGET
from harness.runner.defaults.rate import count_stale_updates
from harness.runner.found_rates import FoundRates
from harness.runner.rates import price
from harness.runner.rates.questions import (
    compute_step_epochs,
    count_budget_epochs,
    list_target_metrics,
    make_start,
    pose_baseline_question,
    pose_row_question,
)
from harness.runner.rates.running import MOST_EPOCHS, apply_settings
from harness.runner.rates.trials import Trials
from harness.runner.setup import Setup
from harness.terminal.progress import Progress
from harness.tuning.ladder import Ladder, Question, Rung, choose_row_batch
from harness.tuning.level import (
    FirstRung,
    Learning,
    NothingLearns,
    TrialsCrash,
    find_easiest_learning,
    find_learning,
    find_rough_rate,
)
from harness.tuning.stale_rate import lower_unstable_rate
from harness.tuning.trials import BATCH, EPOCHS

FEWEST_STEPS = 16  # a typed budget with fewer steps is too short for a target
BUDGET_FACTOR = 2.5  # a default budget is at least this multiple of the winner's epochs, since the run has another seed
BASELINE_ROOM = 4.0  # the trials of the first rung take at most this multiple of a default budget
BRIEF_TRIALS = 4  # the trials for each rate of a large or slow model, unless none of them learns
BRIEF_STEPS = 64  # each of them has at most this many steps
BRIEF_FRAC = 0.25  # and takes at most this fraction of the budget
BRIEF_MARGIN = 2.0  # the best rate of these trials is divided by this
STALE_STEPS = 16  # a short trial has at least this many steps of each asynchronous worker


def has_default_budget(setup: Setup) -> bool:
    """Return whether nobody has limited the samples of a run that searches its rate."""
    return EPOCHS in setup.suited or not setup.settings.budget.limits_samples


def is_too_short(setup: Setup) -> bool:
    """Return whether a run's typed budget has too few steps for a target, even on one worker."""
    if has_default_budget(setup):
        return False
    steps = setup.allowed_samples / min(
        setup.algorithm.count_batch_samples(setup.problem), setup.problem.minibatch_size
    )
    return min(steps, setup.settings.budget.steps or steps) < FEWEST_STEPS


def open_trials(setup: Setup, progress: Progress, num_rows: int) -> Trials:
    """Return the trials of a checked run, with the price of a search for some rows like it."""
    epochs = count_budget_epochs(setup)
    num_samples = setup.problem.num_samples
    row_epochs = price.ROW_BUDGETS * epochs + price.ROW_STEPS * compute_step_epochs(setup)
    trial_epochs = price.LADDER_BUDGETS * epochs + num_rows * row_epochs
    if setup.needs_rate_trials and setup.rate_source == "search" and price.is_slow(setup, epochs):
        trial_epochs = BRIEF_TRIALS * num_rows * 2 * _count_brief_epochs(_set_epochs(setup, epochs))
    elif setup.rate_source != "search" and setup.settings.baseline != "tuned":
        trial_epochs = BRIEF_TRIALS * num_rows * _count_short_epochs(_set_epochs(setup, epochs))
    run_epochs = epochs / 2 if UNTIL_TARGET in setup.open_settings else epochs
    return Trials(setup, progress, trial_epochs * num_samples, (num_rows + 1) * run_epochs * num_samples)


def take_learning(trials: Trials, setup: Setup, baselines: Sequence[Setup]) -> Learning:
    """Return the source of the easiest target that some baselines give a run, or raise `NothingLearns`."""
    target = setup.settings.target
    starts = [make_start(_pose_ladder(trials, baseline), target) for baseline in baselines]
    return trials.run(find_easiest_learning(starts, list_target_metrics(setup)), target)


def make_first_rung(setup: Setup) -> Setup:
    """Return the baseline of a run with its first guesses, and with a budget in epochs."""
    baseline = make_baseline(setup)
    return _set_epochs(baseline, min(baseline.epochs, count_budget_epochs(setup)))


def climb_ladder(trials: Trials, setup: Setup) -> FoundRates:
    """Return the rates and the batches of a run with a target and of its baseline, or raise `NothingLearns`."""
    target = setup.settings.target
    baseline = make_first_rung(setup)
    run = _set_epochs(setup, count_budget_epochs(setup))
    ladder = whole_ladder = _make_ladder(trials, setup, baseline)
    fastest = trials.run(ladder.find_first_rung(), target)
    if not fastest.has_arrived:  # then no row needs longer trials than its budget
        ladder = replace(ladder, most_epochs=run.epochs)

    row = pose_row_question(run, baseline, "", trials.add_case(run))
    has_open_batch = BATCH in setup.open_settings
    if has_open_batch:
        fastest = trials.run(ladder.find_fastest(trials.add_timed_case(baseline), row.most_batch), target)
        of_row = _find_open_row(trials, ladder, run, row, fastest.batch)
    else:
        of_row = trials.run(ladder.find_row(row, ()), target)
    if of_row.best.first.left >= 1:
        raise _explain_miss(of_row, setup)
    if has_open_batch and not fastest.has_arrived:  # the speedup will be taken at the best value that both reach
        lower = whole_ladder.lower_target(fastest, of_row)
        fastest = trials.run(lower.find_fastest(trials.add_timed_case(baseline), row.most_batch), lower.start.target)
        if not of_row.has_arrived:
            to_lower = _find_open_row(trials, lower, run, row, fastest.batch)
            of_row = to_lower if to_lower.has_arrived else of_row

    may_end = UNTIL_TARGET in setup.open_settings and target.resolution is not None and not why_no_early_end(setup)
    return FoundRates(
        rate=of_row.best.rate,
        baseline_rate=fastest.best.rate,
        epochs=_choose_epochs(of_row, run) if EPOCHS in setup.suited else None,
        baseline_epochs=_choose_epochs(fastest, baseline) if EPOCHS in setup.suited else None,
        batch_size=of_row.batch if has_open_batch else None,
        baseline_batch_size=fastest.batch if has_open_batch else None,
        ends_at_target=may_end and setup.taken_from is not None,
    )


def _make_ladder(trials: Trials, setup: Setup, baseline: Setup) -> Ladder:
    """Return the ladder of a run's baseline. Its trials may outlast a default budget, but no typed one."""
    start = make_start(_pose_ladder(trials, baseline), setup.settings.target)
    rate = curve = None
    if setup.taken_from is not None:
        learning, curve = trials.run(find_learning(start), start.target)
        rate = learning.rate
    if not has_default_budget(setup):
        return Ladder(start, setup.epochs, setup.epochs, rate, curve)
    if why_length_matters(setup):
        start = replace(start, others=(*start.others, (EPOCHS, start.epochs)))
    return Ladder(start, BASELINE_ROOM * start.epochs, MOST_EPOCHS, rate, curve)


def _pose_ladder(trials: Trials, baseline: Setup) -> Question:
    return pose_baseline_question(baseline, "", trials.add_case(baseline))


def _find_open_row(trials: Trials, ladder: Ladder, run: Setup, row: Question, baseline_batch: int) -> Rung:
    """Return the rate of a run at the batch that suits its baseline's, or at the first lower one that serves it."""
    batch = choose_row_batch(row, baseline_batch)
    while batch > row.batch:
        if _accepts_batch(run, batch):
            rung = trials.run(ladder.find_row(row, ((BATCH, batch),)), ladder.start.target)
            if ladder.has_margin(rung):
                return rung
        batch //= 2
    return trials.run(ladder.find_row(row, ((BATCH, row.batch),)), ladder.start.target)


def _accepts_batch(run: Setup, batch: int) -> bool:
    """Return whether the checks of a run pass with another batch, whose steps are no larger than the training set."""
    try:
        checked, _ = check_setup(apply_settings(run, ((BATCH, batch),)))
    except UserError:
        return False
    return checked.step_samples <= run.problem.num_samples


def _choose_epochs(rung: Rung, setup: Setup) -> float:
    """Return the budget that replaces a default one: the length of a rung's schedule, or room for its target."""
    if EPOCHS in dict(rung.others):
        return float(dict(rung.others)[EPOCHS])
    return max(setup.epochs, float(math.ceil(BUDGET_FACTOR * rung.best.epochs))) if rung.has_arrived else setup.epochs


def _explain_miss(rung: Rung, setup: Setup) -> NothingLearns:
    result = rung.best.first
    if result.has_crashed or result.is_refused:
        return TrialsCrash(f"the trials have failed: {result.error}")
    rates = f"no learning rate from {min(rung.best.tried):g} to {max(rung.best.tried):g}"
    fix = "check its settings, or set algorithm.learning_rate"
    return NothingLearns(f"algorithm={setup.choices['algorithm']} learns with {rates}: {fix}")


def try_briefly(trials: Trials, setup: Setup) -> FoundRates:
    """Return safe rates from a few short trials, for a large or slow model. Raise `NothingLearns` if none learns."""
    baseline = make_first_rung(setup)
    baseline_rate = first_rate = baseline.algorithm.learning_rate
    is_short_or_absent = size.may_be_shortened(setup) or setup.settings.baseline == "none"
    if not (setup.problem.is_large and (is_short_or_absent or size.why_no_room(baseline))):
        first_rate = _find_brief_rate(trials, baseline, baseline_rate)
        baseline_rate = first_rate / BRIEF_MARGIN
    run = _set_epochs(setup, count_budget_epochs(setup))
    rate = _find_brief_rate(trials, run, first_rate / 2 ** round(math.log2(count_stale_updates(run))))
    return FoundRates(rate / BRIEF_MARGIN, baseline_rate, is_brief=True)


def _find_brief_rate(trials: Trials, setup: Setup, rate: float) -> float:
    epochs = _count_brief_epochs(setup)
    target = setup.settings.target
    budget_epochs = 2 * epochs  # no trial takes more than half of it
    start = FirstRung(trials.add_case(setup), (), target, rate, budget_epochs, compute_step_epochs(setup))
    return trials.run(find_rough_rate(start, epochs, BRIEF_TRIALS), target)


def lower_rate(trials: Trials, setup: Setup) -> FoundRates:
    """Return the user's rate for the baseline. The run's is lower if stale updates make that rate unstable."""
    rate = setup.algorithm.learning_rate
    run = _set_epochs(setup, count_budget_epochs(setup))
    lowering = lower_unstable_rate(trials.add_case(run), rate, _count_short_epochs(run), count_stale_updates(run))
    return FoundRates(trials.run(lowering, setup.settings.target), baseline_rate=rate)


def _count_short_epochs(setup: Setup) -> float:
    steps = max(BRIEF_STEPS, STALE_STEPS * count_stale_updates(setup))
    return min(setup.epochs, steps * compute_step_epochs(setup))


def _count_brief_epochs(setup: Setup) -> float:
    part_of_budget = max(BRIEF_FRAC * setup.epochs, size.FEW_STEPS * compute_step_epochs(setup))
    return min(_count_short_epochs(setup), part_of_budget)


def _set_epochs(setup: Setup, epochs: float) -> Setup:
    """Return a setup that trains for some epochs, without any other limit."""
    budget = Budget(epochs, USUAL_OBSERVATIONS)
    return replace(setup, settings=replace(setup.settings, budget=budget))
