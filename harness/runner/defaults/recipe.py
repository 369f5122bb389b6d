"""Finds the recipe of a run's problem (harness/problems/recipe.py), and says which runs follow it."""

from dataclasses import replace
from typing import Any, cast

from omegaconf import DictConfig, OmegaConf

from algorithms.parts.optimizers.built_in import Optimizer, PlainSGD
from algorithms.parts.optimizers.torch_optimizers import TorchOptimizer, optimizer_class
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.errors import UserError
from harness.problems.hints import get_hints
from harness.problems.recipe import Recipe, SharpRecipe
from harness.runner.defaults.keys import OPTIMIZER
from harness.runner.setup import Setup
from harness.settings.build import RECIPE_OPTIMIZER, build
from harness.settings.defaults import ABSENT, Defaults, written
from harness.settings.options import option_files, with_parts


def get_recipe(setup: Setup) -> Recipe | None:
    """Return the recipe of a run's problem, or None. A user's problem may have another setting of that name."""
    recipe = setup.problem.recipe
    return recipe if isinstance(recipe, Recipe) else None


def find_any_recipe(setup: Setup) -> Recipe | None:
    """Return the problem's tuned recipe, or else one that scales its own rate by `training_hints.scaling`, or None."""
    if setup.algorithm.compared_with == "nothing":
        return None
    tuned = get_recipe(setup)
    scaling = get_hints(setup.problem).scaling
    if tuned or scaling is None:
        return tuned
    rate = setup.problem.minibatch_learning_rate
    return SharpRecipe("sgd", rate, scaling.exponent, scaling.critical_batch, scaling.epochs)


def find_batch_recipe(defaults: Defaults, setup: Setup) -> Recipe | None:
    """Return the recipe that gives a run its batch, optimizer and rate; None if it trains with a native kernel."""
    recipe = find_any_recipe(setup)
    return None if recipe is None or has_native_kernel(defaults, setup) else recipe


def read_recipe_optimizer(setup: Setup) -> DictConfig:
    """Return the settings of the optimizer of a run's tuned recipe."""
    recipe = setup.problem.recipe
    assert recipe is not None
    option = read_optimizer_option(setup, recipe.optimizer)
    return cast(DictConfig, OmegaConf.merge(option, recipe.optimizer_settings or {}))


def read_optimizer_option(setup: Setup, name: str, field: str = "problem.recipe.optimizer") -> DictConfig:
    """Return the settings of the option of `algorithm/optimizer` that the setting `field` names."""
    files = {file.stem: file for file in option_files(setup.invocation.sources, "algorithm/optimizer")}
    if name not in files:
        raise UserError(f"{field}={name} is no algorithm/optimizer: use {'|'.join(sorted(files))}")
    return with_parts(files[name], "algorithm/optimizer")


def build_recipe_optimizer(setup: Setup) -> Optimizer:
    """Return the optimizer of a run's tuned recipe; plain SGD if it has none."""
    if get_recipe(setup) is None:
        return PlainSGD(0.0)
    return build(read_recipe_optimizer(setup), RECIPE_OPTIMIZER)


def is_same_kind(optimizer: Optimizer, other: Optimizer) -> bool:
    """Return whether two optimizers differ at most in their settings, so that one learning rate may suit both."""
    if isinstance(optimizer, TorchOptimizer) and isinstance(other, TorchOptimizer):
        return optimizer_class(optimizer.name) is optimizer_class(other.name)
    return type(optimizer) is type(other)


def has_native_kernel(defaults: Defaults, setup: Setup) -> bool:
    """Return whether the algorithm has a native kernel here. Settings such as weight decay may yet rule it out."""
    algorithm = setup.algorithm
    if algorithm.batch_size != 1 or (setup.hardware.has_gpus and not setup.hardware.runs_kernels):
        return False
    if isinstance(algorithm, GradientAlgorithm):
        algorithm = replace(algorithm, max_grad_norm=None, autocast=None)
    if type(algorithm.known_settings.optimizer) is PlainSGD and written(defaults.config, OPTIMIZER) is not ABSENT:
        plain: dict[str, Any] = {"optimizer": PlainSGD(0.0)}
        algorithm = replace(algorithm, **plain)
    return algorithm.releases_gil(setup.problem)
