"""Chooses the budget from the problem's recipe. It grows with the global batch."""

import math
from dataclasses import replace

from harness.problems.recipe import Recipe
from harness.runner.defaults.batch import averages_every_step, count_averaged_batch, count_global_batch
from harness.runner.defaults.keys import EPOCHS, is_referred_to
from harness.runner.defaults.recipe import find_any_recipe, find_batch_recipe
from harness.runner.setup import Setup
from harness.settings.defaults import Defaults


def choose_epochs_(defaults: Defaults, setup: Setup) -> Setup:
    """Replace the default of `budget.epochs`, unless the budget has another limit."""
    recipe = find_any_recipe(setup)
    budget = setup.settings.budget
    if not (budget.epochs and defaults.has(EPOCHS)):
        return setup
    if setup.rate_source == "search" and not is_referred_to(defaults, EPOCHS):
        defaults.notes[EPOCHS] = ""  # this marks a default, which the search may lengthen
    if recipe is None:
        return setup
    usual_batch = recipe.batch_size or setup.problem.minibatch_size  # the batch for which `recipe.epochs` holds
    global_batch = count_global_batch(setup) if find_batch_recipe(defaults, setup) else usual_batch
    averaged_batch = count_averaged_batch(setup, global_batch)  # smaller if gossip averages only among neighbours
    # `growth` is the factor on the recipe's epochs. The averaged batch decides how many steps the run needs, but each
    # of these steps uses up a whole global batch.
    growth = count_growth(recipe, averaged_batch, usual_batch) * global_batch / averaged_batch
    # A rate that trials have lowered to `stable_fraction` needs more steps, up to as many as the usual batch takes.
    stable_growth = min(growth / setup.stable_fraction, global_batch / usual_batch)
    reason = "the lower rate needs more steps" if stable_growth > growth else "the problem's recipe gives it"
    growth = max(growth, stable_growth)
    steps_like_all_reduce = averages_every_step(setup.algorithm) and setup.algorithm.is_sgd
    if not steps_like_all_reduce:
        growth *= recipe.untuned_epochs_factor
    num_models = len(setup.algorithm.seeds(0))  # an ensemble has a seed for each model, and each needs the epochs
    epochs = _round_epochs(recipe.epochs * growth * num_models)
    defaults.replace_(EPOCHS, epochs, reason)
    return replace(setup, settings=replace(setup.settings, budget=replace(budget, epochs=epochs)), budget_recipe=recipe)


def count_recipe_epochs(recipe: Recipe, batch_size: int, minibatch_size: int) -> float:
    """Return the default budget of sequential SGD with a batch size."""
    return _round_epochs(recipe.epochs * count_growth(recipe, batch_size, recipe.batch_size or minibatch_size))


def count_growth(recipe: Recipe, batch_size: int, usual_batch: int) -> float:
    """Return the factor on the recipe's epochs for a batch size. It is never below 1, even for a small batch."""
    work_per_step = recipe.compare_steps(batch_size, usual_batch)  # in steps of the usual batch
    return max(1.0, batch_size / usual_batch / work_per_step)


def _round_epochs(epochs: float) -> float:
    """Round up to a tenth of an epoch. A rounding error must not add one."""
    return math.ceil(round(10 * epochs, 6)) / 10
