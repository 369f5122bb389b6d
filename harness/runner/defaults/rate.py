"""Chooses the learning rate, or the first guess from which `harness/runner/rates/` searches it.

    1. The rate starts as the problem's own, for single samples or for minibatches.
    2. A recipe scales it to the global batch, and divides it among stale updates.
    3. On data that a recipe of a native kernel was not measured on, plain SGD gets a rate that is stable there.

An optimizer for which the problem has no recipe gets the rate of `training_hints.learning_rates`, or else one that is
usual for it. A hint that the user has written goes before the recipe and the problem's rates. Our own hints give way to
a user's rate.

A number in an algorithm's file, such as DiLoCo's, was measured on the built-in problems. There it gives way only to a
hint. With a user's model, data or rates, the algorithm starts from the problem's rate as all others do.
"""

import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

import torch

from algorithms.base import Algorithm
from algorithms.parts.optimizers.built_in import Optimizer, PlainSGD
from algorithms.parts.optimizers.torch_optimizers import TorchOptimizer, optimizer_class
from harness.errors import UserError
from harness.problems.hints import get_hints
from harness.problems.recipe import Recipe
from harness.runner.checks.hints import list_optimizer_names
from harness.runner.defaults.batch import averages_every_step, count_averaged_batch, count_global_batch
from harness.runner.defaults.keys import BATCH_RATE, RATE, SAMPLE_RATE, SGD_RATE, replace_setting_
from harness.runner.defaults.recipe import build_recipe_optimizer, find_any_recipe, find_batch_recipe, is_same_kind
from harness.runner.defaults.stable_rate import find_stable_rate, is_unmeasured
from harness.runner.setup import Setup
from harness.settings.defaults import Defaults, written
from harness.signatures import read_signature

# The highest default rates of optimizers that normalise their steps. A class of torch.optim has its own default.
USUAL_RATES = {"Adam": 4e-3, "Muon": 1e-2, "SignSGD": 1e-3}

Doubt = Callable[[Setup, Algorithm], bool]  # says whether the problem's rate may be unstable for a run


def choose_rate_(defaults: Defaults, setup: Setup, doubts_rate: Doubt = is_unmeasured) -> Setup:
    """Replace the default of `algorithm.learning_rate`. `doubts_rate` decides whether plain SGD needs trial steps."""
    if setup.algorithm.compared_with == "nothing":
        return setup
    setup = replace(setup, rated_batch_size=_find_rated_batch(defaults, setup))
    hinted = _find_users_hint(defaults, setup)
    if hinted and _gives_way_to_hint(defaults):
        return replace_setting_(defaults, setup, RATE, hinted, "problem.training_hints gives it for the optimizer")
    recipe = find_batch_recipe(defaults, setup)
    optimizer = setup.algorithm.known_settings.optimizer or PlainSGD(0.0)
    has_recipes_optimizer = recipe is not None and is_same_kind(optimizer, build_recipe_optimizer(setup))
    if _needs_batch_rate(defaults, setup, recipe) or _has_unsuited_number(defaults, setup, has_recipes_optimizer):
        setup = replace_setting_(defaults, setup, RATE, BATCH_RATE, "that is the problem's rate for minibatches")

    is_problems_rate = written(defaults.config, RATE) == BATCH_RATE
    if is_problems_rate and (has_recipes_optimizer or type(optimizer) is PlainSGD):
        return _scale_rate_(defaults, setup, recipe, has_recipes_optimizer, doubts_rate) if recipe else setup
    if (is_problems_rate or defaults.has(RATE)) and not defaults.is_chosen(SGD_RATE):
        rate = _find_optimizers_rate(defaults, setup, optimizer)
        if rate is not None:
            return replace_setting_(defaults, setup, RATE, rate, "that suits the optimizer")
    return setup


def _find_rated_batch(defaults: Defaults, setup: Setup) -> int | None:
    """Return the batch size that our rate was measured for, if `timed_as` or the user has lowered the problem's."""
    our_size = defaults.find_our_value("problem.minibatch_size")
    has_our_rate = defaults.has(SGD_RATE) and not defaults.is_chosen("problem.recipe.learning_rate")
    is_lowered = isinstance(our_size, int) and setup.undivided_minibatch_size < our_size
    return our_size if has_our_rate and is_lowered else None


def has_users_hint(defaults: Defaults, setup: Setup) -> bool:
    """Return whether the user's `training_hints` give the run its rate."""
    return bool(_find_users_hint(defaults, setup)) and _gives_way_to_hint(defaults)


def find_sequential_rate(defaults: Defaults, setup: Setup, batch_size: int) -> float:
    """Return the default learning rate of plain SGD on one worker."""
    problem = setup.problem
    if batch_size == 1:
        return problem.learning_rate
    rate = problem.minibatch_learning_rate
    if recipe := find_any_recipe(setup):
        exponent = recipe.exponent if type(build_recipe_optimizer(setup)) is PlainSGD else 1.0
        rate *= recipe.compare_steps(batch_size, setup.rated_batch_size or setup.undivided_minibatch_size) ** exponent
    is_kernel_baseline = setup.hardware.runs_kernels and problem.kernel is not None  # it has the rate of samples
    if not is_kernel_baseline and setup.rate_source != "search" and is_unmeasured(setup):
        rate = find_stable_rate(defaults, setup, rate, batch_size)
    return _round_rate(rate, problem.minibatch_learning_rate)


def normalises_steps(optimizer: Optimizer) -> bool:
    """Return whether the length of an optimizer's steps hardly depends on the size of the gradient, as for Adam."""
    if isinstance(optimizer, TorchOptimizer):
        return not issubclass(optimizer_class(optimizer.name), torch.optim.SGD | torch.optim.ASGD)
    return any(base.__name__ in USUAL_RATES for base in type(optimizer).__mro__)


def _find_users_hint(defaults: Defaults, setup: Setup) -> float | None:
    """Return the rate for the run's optimizer that the user has written in `training_hints`, or None."""
    rates = get_hints(setup.problem).learning_rates or {}
    for optimizer_name in list_optimizer_names(setup):
        for name, rate in rates.items():
            setting = f"problem.training_hints.learning_rates.{name}"
            if name.lower() == optimizer_name.lower() and not defaults.has(setting):
                return rate
    return None


def _gives_way_to_hint(defaults: Defaults) -> bool:
    """Return whether a user's hint may replace the rate: our default or one in the problem's file, but no typed one."""
    rate = written(defaults.config, RATE)
    if defaults.is_typed(RATE):
        return False
    if rate not in (BATCH_RATE, SAMPLE_RATE):
        return defaults.is_unwritten(RATE)
    # The rate refers to a setting of the problem. If that is typed, only a typed hint goes before it.
    return defaults.is_typed("problem.training_hints") or not defaults.is_typed(rate.strip("${}"))


def _needs_batch_rate(defaults: Defaults, setup: Setup, recipe: Recipe | None) -> bool:
    """Return whether the algorithm's file asks for the rate of per-sample SGD, and the run takes other steps."""
    if recipe is None and keeps_sample_rate(defaults):
        return False
    is_per_sample_sgd = setup.algorithm.batch_size == 1 and (recipe is None or recipe.optimizer == "sgd")
    return setup.algorithm.takes == "rows" and not is_per_sample_sgd and written(defaults.config, RATE) == SAMPLE_RATE


def keeps_sample_rate(defaults: Defaults) -> bool:
    """Return whether a run without a recipe trains at `problem.learning_rate`, whatever its batch size is.

    It does if that is the only rate that the user has typed.
    """
    return defaults.is_typed("problem.learning_rate") and not defaults.is_typed("problem.minibatch_learning_rate")


def keeps_files_rate(defaults: Defaults, setup: Setup) -> bool:
    """Return whether a run without a recipe starts from the number in its algorithm's file, and not the problem's."""
    has_number = _has_files_number(defaults) and setup.algorithm.known_settings.optimizer is not None
    return has_number and find_any_recipe(setup) is None and not _has_unsuited_number(defaults, setup, False)


def _has_files_number(defaults: Defaults) -> bool:
    return defaults.has(RATE) and written(defaults.config, RATE) not in (BATCH_RATE, SAMPLE_RATE)


def _has_unsuited_number(defaults: Defaults, setup: Setup, has_recipes_optimizer: bool) -> bool:
    """Return whether the rate is a fixed number in the algorithm's file, which was measured on other problems."""
    optimizer = setup.algorithm.known_settings.optimizer
    if optimizer is None or not _has_files_number(defaults) or _is_built_in(defaults, setup):
        return False
    if has_recipes_optimizer or defaults.has(SGD_RATE) or not normalises_steps(optimizer):
        return True
    if defaults.is_chosen("algorithm.optimizer"):
        return True
    # The user's rate names no optimizer. A high one is probably meant for SGD, and would wreck a model under Adam.
    return setup.problem.minibatch_learning_rate < setup.algorithm.learning_rate


def _is_built_in(defaults: Defaults, setup: Setup) -> bool:
    """Return whether a problem's model, data and rates are all built in, and none is the user's."""
    settings = ("problem.path", SGD_RATE, "problem.recipe.learning_rate")
    return not setup.problem.runs_user_code and not any(map(defaults.is_chosen, settings))


def _scale_rate_(
    defaults: Defaults, setup: Setup, recipe: Recipe, has_recipes_optimizer: bool, doubts_rate: Doubt
) -> Setup:
    """Scale the problem's rate to the batch, limit it by trials, and divide it among stale updates."""
    algorithm = setup.algorithm
    problem = setup.problem
    rate = recipe.learning_rate if has_recipes_optimizer else problem.minibatch_learning_rate
    exponent = recipe.exponent if has_recipes_optimizer else 1.0
    is_sgd = type(algorithm.known_settings.optimizer or PlainSGD(0.0)) is PlainSGD
    needs_trial = is_sgd and setup.rate_source != "search" and doubts_rate(setup, algorithm)
    if not needs_trial and exponent == 0:  # this spares the dry run that counts the global batch of a split model
        return replace_setting_(defaults, setup, RATE, rate, "the problem's recipe gives it")

    global_batch = algorithm.batch_size if algorithm.known_settings.linear_scaling else count_global_batch(setup)
    batch = count_averaged_batch(setup, global_batch)
    updates = count_stale_updates(setup)
    reason = f"the problem's recipe gives it for a global batch of {global_batch}"
    if batch < global_batch:
        reason += f", of which neighbours average about {batch}"
    if has_recipes_optimizer:
        rate = recipe.find_rate(batch, setup.rated_batch_size or problem.minibatch_size)
        highest = _find_highest_rate(setup, recipe, updates)
        if highest < rate:
            rate = highest
            reason = "the problem's recipe limits the rate of local steps"
    else:
        rate *= recipe.compare_steps(batch, setup.rated_batch_size or problem.minibatch_size)
    if needs_trial:
        stable = find_stable_rate(defaults, setup, rate, batch, algorithm)
        if stable < rate:
            reason = "trial steps on these data were not stable with a higher rate"
        setup = replace(setup, stable_fraction=stable / rate)
        rate = stable
    if updates > 1:
        rate = recipe.divide_rate(rate, updates) if has_recipes_optimizer else rate / updates
        reason += f", in {updates} stale updates"
    return replace_setting_(defaults, setup, RATE, _round_rate(rate, algorithm.learning_rate), reason)


def _find_highest_rate(setup: Setup, recipe: Recipe, updates: int) -> float:
    """Return the recipe's limit for a run whose workers step on models of their own; infinity for any other run."""
    algorithm = setup.algorithm
    if recipe.highest_local_rate is None or updates > 1 or averages_every_step(algorithm):
        return math.inf
    batch_size = algorithm.count_batch_samples(setup.problem)
    rated_batch_size = setup.rated_batch_size or setup.problem.minibatch_size
    return max(recipe.highest_local_rate, recipe.find_rate(batch_size, rated_batch_size))


def count_stale_updates(setup: Setup) -> int:
    """Return how many updates of the run's model are computed at a time and then added up; 1 if they are averaged."""
    with suppress(UserError):  # the checks report a layout that fails
        return setup.algorithm.count_stale_updates(1 if setup.algorithm.takes == "own" else setup.num_workers)
    return 1


def _round_rate(rate: float, unscaled: float) -> float:
    """Return a scaled learning rate with three digits, unless it is a whole number or has not changed."""
    return rate if rate in (unscaled, round(rate)) else float(f"{rate:.3g}")


def _find_optimizers_rate(defaults: Defaults, setup: Setup, optimizer: Optimizer) -> float | None:
    """Return the rate for an optimizer without a recipe; None if the default suits it."""
    name = type(optimizer).__name__
    if hinted := get_hints(setup.problem).find_rate(name):
        return hinted
    highest = _find_default_lr(optimizer) if isinstance(optimizer, TorchOptimizer) else USUAL_RATES.get(name)
    is_too_high = highest is not None and setup.algorithm.learning_rate > highest
    return highest if is_too_high and _has_our_sgd_rate(defaults) else None


def _find_default_lr(optimizer: TorchOptimizer) -> float | None:
    """Return the default of the argument `lr` of an optimizer's class; None for SGD, or if there is none."""
    default = getattr(read_signature(optimizer_class(optimizer.name)).parameters.get("lr"), "default", None)
    return default if isinstance(default, float) and normalises_steps(optimizer) else None


def _has_our_sgd_rate(defaults: Defaults) -> bool:
    """Return whether the algorithm takes the problem's rate for SGD, and that rate is from one of our files."""
    return written(defaults.config, RATE) == BATCH_RATE and defaults.has(SGD_RATE)
