"""Decides who gives a run its learning rate: the user, the problem or a search (docs/reference/options.md)."""

from dataclasses import replace

from algorithms.parts.optimizers.built_in import PlainSGD
from algorithms.parts.optimizers.torch_schedulers import TorchSchedule
from harness.problems.hints import get_hints
from harness.runner.defaults.keys import (
    BATCH,
    BATCH_RATE,
    EPOCHS,
    METRIC,
    RATE,
    SAMPLE_RATE,
    SGD_RATE,
    UNTIL_TARGET,
    is_referred_to,
)
from harness.runner.defaults.rate import count_stale_updates, has_users_hint, keeps_files_rate, keeps_sample_rate
from harness.runner.defaults.recipe import build_recipe_optimizer, find_any_recipe, has_native_kernel, is_same_kind
from harness.runner.setup import Setup
from harness.settings.defaults import Defaults, written
from harness.settings.resolvers import MINIBATCH


def name_rate_source_(defaults: Defaults, setup: Setup) -> Setup:
    """Return the setup with its `rate_source`, and say whether it needs trials. The rule for the rate comes next."""
    if _has_exact_rate(defaults):
        return replace(setup, rate_source="user")
    is_trained_once = setup.algorithm.compared_with == "sgd"  # and is no search, ensemble or benchmark
    may_change = is_trained_once and not is_referred_to(defaults, RATE) and not has_native_kernel(defaults, setup)
    if _has_users_problem_rate(defaults, setup):
        is_stale = count_stale_updates(setup) > 1 and find_any_recipe(setup) is None  # a recipe divides the rate itself
        return replace(setup, rate_source="user", needs_rate_trials=may_change and is_stale)
    if may_change and not _has_measured_rates(setup):
        return replace(setup, rate_source="search", needs_rate_trials=True)
    is_unrated_model = setup.problem.runs_user_code and not _has_measured_rates(setup)
    is_guess = is_unrated_model or _has_unrated_optimizer(defaults, setup)
    return replace(setup, rate_source="guess" if is_guess else "problem")


def mark_searched_rate_(defaults: Defaults, setup: Setup) -> Setup:
    """Mark a rate that will be searched as a replaced default, without a note that names the first guess."""
    if setup.rate_source == "search":
        defaults.notes[RATE] = ""
    return setup


def name_open_settings(defaults: Defaults, setup: Setup) -> Setup:
    """Return the setup with the settings that nobody has given, and that a search may therefore choose."""
    keys = []
    if defaults.has(METRIC) and defaults.has("target.mode") and setup.settings.target.level is None:
        keys.append(METRIC)
    if setup.rate_source == "search":
        budget = setup.settings.budget
        if EPOCHS in defaults.notes and defaults.has(UNTIL_TARGET) and not budget.may_end_early:
            keys.append(UNTIL_TARGET)
        if _has_open_batch(defaults, setup):
            keys.append(BATCH)
    return replace(setup, open_settings=keys)


def _has_open_batch(defaults: Defaults, setup: Setup) -> bool:
    """Return whether the batch is a default, and no budget, schedule or other setting counts in batches."""
    is_default = defaults.is_unwritten(BATCH) or BATCH in defaults.notes
    if not (is_default and defaults.has(MINIBATCH)) or is_referred_to(defaults, BATCH) or setup.timed_as is not None:
        return False
    schedule = setup.algorithm.known_settings.schedule
    counts_steps = isinstance(schedule, TorchSchedule) and schedule.interval == "step" and not schedule.follows_budget
    return not (counts_steps or setup.settings.budget.steps) and setup.algorithm.batch_size > 1


def _has_exact_rate(defaults: Defaults) -> bool:
    """Return whether the user has set the algorithm's rate to anything but one of the problem's."""
    is_problems_rate = written(defaults.config, RATE) in (BATCH_RATE, SAMPLE_RATE)
    is_hinted = RATE in defaults.notes  # by our own hints, since those of the user leave no note
    return not (is_problems_rate or is_hinted or defaults.is_unwritten(RATE))


def _has_users_problem_rate(defaults: Defaults, setup: Setup) -> bool:
    """Return whether the user has given the problem the rate that the run starts from."""
    if has_users_hint(defaults, setup):
        return True
    if written(defaults.config, RATE) == SAMPLE_RATE:
        takes_single_samples = setup.algorithm.batch_size == 1 or setup.algorithm.takes != "rows"
        if takes_single_samples or keeps_sample_rate(defaults):
            return not defaults.has("problem.learning_rate")
    return not defaults.has(SGD_RATE) and not keeps_files_rate(defaults, setup)


def _has_unrated_optimizer(defaults: Defaults, setup: Setup) -> bool:
    """Return whether the user has chosen an optimizer for which the problem has no rate."""
    optimizer = setup.algorithm.known_settings.optimizer
    if optimizer is None or type(optimizer) is PlainSGD or defaults.has_usual_optimizer():
        return False
    is_hinted = get_hints(setup.problem).find_rate(type(optimizer).__name__) is not None
    return not (is_hinted or is_same_kind(optimizer, build_recipe_optimizer(setup)))


def _has_measured_rates(setup: Setup) -> bool:
    """Return whether the problem has a recipe or a scaling for its data. A few steps adapt those of a native kernel."""
    problem = setup.problem
    if find_any_recipe(setup) is None:
        return False
    return problem.kernel is not None or not get_hints(problem).has_other_data(problem)
