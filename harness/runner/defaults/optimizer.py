"""Gives an algorithm the optimizer of the problem's recipe, and its warmup."""

from dataclasses import replace

from omegaconf import OmegaConf, open_dict

from algorithms.parts.federation.clients import WithClients
from algorithms.parts.optimizers.built_in import PlainSGD
from harness.problems.recipe import Recipe
from harness.runner.defaults.keys import OPTIMIZER, replace_setting_
from harness.runner.defaults.recipe import (
    build_recipe_optimizer,
    find_batch_recipe,
    is_same_kind,
    read_recipe_optimizer,
)
from harness.runner.setup import Setup
from harness.settings.build import build
from harness.settings.defaults import REPLACES, Defaults

WARMUP = "algorithm.schedule.warmup_epochs"


def choose_optimizer_(defaults: Defaults, setup: Setup) -> Setup:
    """Replace a default of plain SGD by the recipe's optimizer, and apply the recipe's settings and warmup to it."""
    recipe = find_batch_recipe(defaults, setup)
    if recipe is None:
        return setup
    if _may_replace_optimizer(defaults, setup) and build_recipe_optimizer(setup) != PlainSGD(0.0):
        setup = _replace_optimizer_(defaults, setup, recipe)
    elif not _has_recipes_optimizer(defaults, setup, recipe):
        return setup  # the recipe's settings are not meant for another optimizer
    values = {f"{OPTIMIZER}.{name}": value for name, value in (recipe.optimizer_settings or {}).items()}
    if recipe.warmup_epochs:
        values[WARMUP] = recipe.warmup_epochs
    for key, value in values.items():
        if defaults.has(key):
            with open_dict(defaults.config):  # the options of a torch optimizer are keys that its file lacks
                setup = replace_setting_(defaults, setup, key, value, "the problem's recipe gives it")
    return setup


def _has_recipes_optimizer(defaults: Defaults, setup: Setup, recipe: Recipe) -> bool:
    """Return whether the run has the YAML file of the recipe's optimizer, or extends it, and has kept its class."""
    group = "algorithm/optimizer"
    if recipe.optimizer not in (defaults.choices.get(group), defaults.find_our_option(group)):
        return False
    optimizer = setup.algorithm.known_settings.optimizer
    if optimizer is None or not defaults.is_chosen(f"{OPTIMIZER}.name"):  # `name` selects a class of torch.optim
        return True
    return is_same_kind(optimizer, build_recipe_optimizer(setup))


def _may_replace_optimizer(defaults: Defaults, setup: Setup) -> bool:
    """Return whether the run has plain SGD by default, and can keep the state of another optimizer."""
    algorithm = setup.algorithm
    if type(algorithm.known_settings.optimizer) is not PlainSGD or not defaults.has(f"{OPTIMIZER}._target_"):
        return False
    shares_model_among_gpus = algorithm.needs_shared_memory and setup.hardware.has_gpus
    return not (isinstance(algorithm, WithClients) or shares_model_among_gpus)  # these have no place for that state


def _replace_optimizer_(defaults: Defaults, setup: Setup, recipe: Recipe) -> Setup:
    """Replace the optimizer by the recipe's. Settings that the user has chosen, such as weight decay, stay."""
    settings = defaults.config.algorithm
    by_user = {key: settings.optimizer[key] for key in settings.optimizer if not defaults.has(f"{OPTIMIZER}.{key}")}
    with open_dict(defaults.config):
        settings.optimizer = OmegaConf.merge(read_recipe_optimizer(setup), by_user)
    defaults.notes[OPTIMIZER] = f"algorithm/optimizer={recipe.optimizer}{REPLACES}the problem's recipe gives it"
    # An empty note is not printed. It marks a setting as a replaced default, which the run's name leaves out.
    for name in sorted((recipe.optimizer_settings or {}).keys() - by_user.keys()):
        defaults.notes[f"{OPTIMIZER}.{name}"] = ""
    return replace(setup, algorithm=build(settings, "algorithm"))
