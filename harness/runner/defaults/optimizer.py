"""Gives an algorithm the optimizer of the problem's recipe or hints, and the recipe's warmup."""

from dataclasses import replace
from typing import Any

from omegaconf import DictConfig, OmegaConf, open_dict

from algorithms.parts.federation.clients import WithClients
from algorithms.parts.optimizers.built_in import PlainSGD
from harness.problems.hints import get_hints
from harness.problems.recipe import Recipe
from harness.runner.defaults.keys import OPTIMIZER, replace_setting_
from harness.runner.defaults.recipe import (
    build_recipe_optimizer,
    find_batch_recipe,
    get_recipe,
    is_same_kind,
    read_optimizer_option,
    read_recipe_optimizer,
)
from harness.runner.setup import Setup
from harness.settings.build import build
from harness.settings.defaults import REPLACES, Defaults

WARMUP = "algorithm.schedule.warmup_epochs"


def choose_optimizer_(defaults: Defaults, setup: Setup) -> Setup:
    """Replace a default of plain SGD by the problem's optimizer, and apply a recipe's settings and warmup to it."""
    if get_recipe(setup) is None:
        return _take_hinted_optimizer_(defaults, setup)
    recipe = find_batch_recipe(defaults, setup)
    if recipe is None:
        return setup
    if _may_replace_optimizer(defaults, setup) and build_recipe_optimizer(setup) != PlainSGD(0.0):
        setup = _take_recipes_optimizer_(defaults, setup, recipe)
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


def _take_hinted_optimizer_(defaults: Defaults, setup: Setup) -> Setup:
    """Replace a default of plain SGD by `training_hints.optimizer`, unless the run would lose its native kernel."""
    option = get_hints(setup.problem).optimizer
    if option is None or not _may_replace_optimizer(defaults, setup) or setup.algorithm.releases_gil(setup.problem):
        return setup
    settings = read_optimizer_option(setup, option, "problem.training_hints.optimizer")
    defaults.notes[OPTIMIZER] = f"algorithm/optimizer={option}{REPLACES}that suits the problem"
    return _replace_optimizer_(defaults, setup, settings)


def _take_recipes_optimizer_(defaults: Defaults, setup: Setup, recipe: Recipe) -> Setup:
    defaults.notes[OPTIMIZER] = f"algorithm/optimizer={recipe.optimizer}{REPLACES}the problem's recipe gives it"
    # An empty note is not printed. It marks a setting as a replaced default, which the run's name leaves out.
    for name in sorted((recipe.optimizer_settings or {}).keys() - _find_users_settings(defaults).keys()):
        defaults.notes[f"{OPTIMIZER}.{name}"] = ""
    return _replace_optimizer_(defaults, setup, read_recipe_optimizer(setup))


def _replace_optimizer_(defaults: Defaults, setup: Setup, settings: DictConfig) -> Setup:
    """Replace the optimizer. Settings that the user has chosen, such as weight decay, stay."""
    algorithm = defaults.config.algorithm
    by_user = _find_users_settings(defaults)
    with open_dict(defaults.config):
        algorithm.optimizer = OmegaConf.merge(settings, by_user)
    return replace(setup, algorithm=build(algorithm, "algorithm"))


def _find_users_settings(defaults: Defaults) -> dict[str, Any]:
    optimizer = defaults.config.algorithm.optimizer
    return {key: optimizer[key] for key in optimizer if not defaults.has(f"{OPTIMIZER}.{key}")}
