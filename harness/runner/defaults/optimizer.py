"""Gives an algorithm the optimizer of the problem's recipe, and its warmup."""

from dataclasses import replace

from omegaconf import OmegaConf, open_dict

from algorithms.parts.federation.clients import WithClients
from algorithms.parts.optimizers.built_in import PlainSGD
from harness.runner.defaults.keys import OPTIMIZER, replace_setting_
from harness.runner.defaults.recipe import build_recipe_optimizer, find_batch_recipe, read_recipe_optimizer
from harness.runner.setup import Setup
from harness.settings.build import build
from harness.settings.defaults import Defaults

WARMUP = "algorithm.schedule.warmup_epochs"


def choose_optimizer_(defaults: Defaults, setup: Setup) -> Setup:
    """Replace plain SGD, unless the user has chosen it, or there is no place for an optimizer's state."""
    algorithm = setup.algorithm
    recipe = find_batch_recipe(defaults, setup)
    if recipe is None or not defaults.has(f"{OPTIMIZER}._target_"):
        return setup
    if type(algorithm.known_settings.optimizer) is not PlainSGD:
        return setup
    if isinstance(algorithm, WithClients) or (algorithm.needs_shared_memory and setup.hardware.has_gpus):
        return setup
    if recipe.warmup_epochs and defaults.has(WARMUP):
        setup = replace_setting_(defaults, setup, WARMUP, recipe.warmup_epochs, "the problem's recipe gives it")
    if build_recipe_optimizer(setup) == PlainSGD(0.0):
        return setup
    settings = defaults.config.algorithm
    chosen = {key: settings.optimizer[key] for key in settings.optimizer if not defaults.has(f"{OPTIMIZER}.{key}")}
    with open_dict(defaults.config):
        settings.optimizer = OmegaConf.merge(read_recipe_optimizer(setup), chosen)
    defaults.notes[OPTIMIZER] = f"algorithm/optimizer={recipe.optimizer} is that of the problem's recipe"
    return replace(setup, algorithm=build(settings, "algorithm"))
