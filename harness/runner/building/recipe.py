"""Derives the defaults of any algorithm from the recipe of its problem (harness/problems/recipe.py).

The workers' batches add up to a global batch, and the recipe gives its learning rate and epochs. Workers that each
update one model with stale gradients share that rate. Workers that split one batch get the sum of their usual batches.
"""

import math
from contextlib import suppress
from dataclasses import replace
from typing import Any

from omegaconf import DictConfig, OmegaConf, open_dict

from algorithms.base import Preflight
from algorithms.parts.federation.clients import WithClients
from algorithms.parts.optimizers.built_in import Optimizer, PlainSGD
from harness.errors import UserError
from harness.problems.recipe import Recipe
from harness.runner.building.suiting import BATCH, EPOCHS, RATE, SGD_RATE
from harness.runner.checks import apply_checks
from harness.runner.checks.sizes import check_ranks
from harness.runner.checks.workers import fit_workers_to_layers
from harness.runner.setup import Setup
from harness.settings.build import build
from harness.settings.defaults import Defaults, written
from harness.settings.options import option_files, with_parts

OPTIMIZER = "algorithm.optimizer"
MICRO_BATCHES = "algorithm.micro_batches"
LOCAL_EPOCHS = "algorithm.local_epochs"
SMALLEST_BLOCK = "algorithm.min_block_parameters"
_BATCH_RATE = f"${{{SGD_RATE}}}"
_SAMPLE_RATE = "${problem.learning_rate}"
_PROBLEMS_BATCH = "${problem.minibatch_size}"
_MICRO_BATCHES_PER_WORKER = 2  # smaller micro-batches cost more than their shorter bubble saves
_SMALLEST_BLOCK = 100_000  # FSDP's hooks take milliseconds for each block, and gathering such a one saves 0.4 MB


def follow_recipe_(defaults: Defaults, setup: Setup) -> Setup:
    """Replace the defaults of the optimizer, batch, learning rate and budget, and return the setup that has them."""
    recipe = get_recipe(setup)
    if recipe is None or not defaults.may_change or setup.algorithm.compared_with == "nothing":
        return setup
    usual = setup.problem.minibatch_size
    is_native = setup.algorithm.releases_gil(setup.problem)
    if is_native and (setup.hardware.runs_kernels or not setup.hardware.has_gpus):
        return _choose_epochs_(defaults, setup, recipe, usual)
    setup = _choose_optimizer_(defaults, setup)
    setup = _choose_blocks_(defaults, setup)
    setup, num_batches = _choose_batch_(defaults, setup, recipe)
    batch = setup.algorithm.batch_size or setup.problem.num_samples
    setup = _choose_rate_(defaults, setup, recipe, batch, num_batches)
    return _choose_epochs_(defaults, setup, recipe, batch * num_batches)


def get_recipe(setup: Setup) -> Recipe | None:
    """Return the recipe of a run's problem, or None. A user's problem may have another setting of that name."""
    recipe = setup.problem.recipe
    return recipe if isinstance(recipe, Recipe) else None


def build_recipe_optimizer(setup: Setup) -> Optimizer:
    """Return the optimizer of a run's recipe."""
    return build(_read_optimizer(setup), "problem.recipe.optimizer")


def _read_optimizer(setup: Setup) -> DictConfig:
    assert setup.problem.recipe is not None
    name = setup.problem.recipe.optimizer
    files = {file.stem: file for file in option_files(setup.invocation.sources, "algorithm/optimizer")}
    if name not in files:
        raise UserError(f"problem.recipe.optimizer={name} is no algorithm/optimizer: use {'|'.join(sorted(files))}")
    return with_parts(files[name], "algorithm/optimizer")


def _choose_optimizer_(defaults: Defaults, setup: Setup) -> Setup:
    """Replace plain SGD, unless the user has chosen it, or there is no place for an optimizer's state."""
    algorithm = setup.algorithm
    node = _read_optimizer(setup)
    if type(algorithm.known_settings.optimizer) is not PlainSGD or not defaults.has(f"{OPTIMIZER}._target_"):
        return setup
    if isinstance(algorithm, WithClients) or (algorithm.needs_shared_memory and setup.hardware.has_gpus):
        return setup
    if type(build_recipe_optimizer(setup)) is PlainSGD:
        return setup
    own = defaults.config.algorithm.optimizer
    chosen = {key: own[key] for key in own if not defaults.has(f"{OPTIMIZER}.{key}")}
    with open_dict(defaults.config):
        defaults.config.algorithm.optimizer = OmegaConf.merge(node, chosen)
    assert setup.problem.recipe is not None
    defaults.notes[OPTIMIZER] = f"algorithm/optimizer={setup.problem.recipe.optimizer} is that of the problem's recipe"
    changed: dict[str, Any] = {"optimizer": build(defaults.config.algorithm.optimizer, OPTIMIZER)}
    return replace(setup, algorithm=replace(algorithm, **changed))


def _choose_blocks_(defaults: Defaults, setup: Setup) -> Setup:
    """Gather small blocks together, unless the user has chosen how single blocks are gathered."""
    if not all(map(defaults.has, (SMALLEST_BLOCK, "algorithm.reshard_after_forward", "algorithm.prefetch"))):
        return setup
    return _replace_setting_(defaults, setup, SMALLEST_BLOCK, _SMALLEST_BLOCK, "smaller blocks are slow to gather")


def _choose_batch_(defaults: Defaults, setup: Setup, recipe: Recipe) -> tuple[Setup, int]:
    """Return the setup with its batch, and the number of different batches that its workers train on at a time."""
    algorithm = setup.algorithm
    usual = setup.problem.minibatch_size
    is_default = defaults.has(BATCH) or written(defaults.config, BATCH) == _PROBLEMS_BATCH
    if is_default and algorithm.batch_size == 1 and algorithm.takes == "rows":
        setup = _replace_setting_(defaults, setup, BATCH, usual, "single samples have no native kernel here")
    if isinstance(algorithm, WithClients):
        if defaults.has(LOCAL_EPOCHS):
            setup = _replace_setting_(defaults, setup, LOCAL_EPOCHS, 1, "the problem needs only a few epochs")
        return setup, algorithm.clients_per_update
    if algorithm.takes == "own":
        return setup, 1
    if not algorithm.splits_model:
        return setup, setup.num_workers
    num_workers, num_batches = _count_batches(setup)
    sharing = num_workers // num_batches
    has_micro_batches = algorithm.known_settings.micro_batches > 1
    parts = _MICRO_BATCHES_PER_WORKER * sharing if has_micro_batches and sharing > 1 else 1
    if is_default and sharing > 1:
        # Each micro-batch is a usual batch, while the global batch is at most twice the critical one.
        count = max(sharing, min(parts, int(2 * recipe.critical_batch / usual / num_batches)))
        setup = _replace_setting_(defaults, setup, BATCH, usual * count, f"{sharing} workers share a batch")
    if has_micro_batches and defaults.has(MICRO_BATCHES):
        parts = min(parts, setup.algorithm.batch_size)
        setup = _replace_setting_(defaults, setup, MICRO_BATCHES, parts, "smaller micro-batches compute more slowly")
    return setup, num_batches


def _count_batches(setup: Setup) -> tuple[int, int]:
    """Return the workers that split a model, and their different batches. The checks report a layout that fails."""
    preflight = Preflight()
    with suppress(UserError):
        setup, _ = apply_checks(setup, [check_ranks, fit_workers_to_layers])
        preflight = setup.preflight
    return setup.num_workers, preflight.batch_of(0, setup.num_workers)[1]


def _choose_rate_(defaults: Defaults, setup: Setup, recipe: Recipe, batch: int, num_batches: int) -> Setup:
    """Scale a rate that is the problem's own. A rate in the algorithm's file is meant for that algorithm."""
    algorithm = setup.algorithm
    optimizer = algorithm.known_settings.optimizer or PlainSGD(0.0)
    scaled = [_BATCH_RATE] if algorithm.takes == "samples" else [_BATCH_RATE, _SAMPLE_RATE]
    if written(defaults.config, RATE) not in scaled:
        return setup
    if type(optimizer) is type(build_recipe_optimizer(setup)):
        rate = recipe.learning_rate
        exponent = recipe.exponent
    elif type(optimizer) is PlainSGD:
        rate = setup.problem.minibatch_learning_rate
        exponent = 1.0
    else:
        return setup
    if algorithm.known_settings.linear_scaling:
        num_batches = 1
    steps = recipe.compare_steps(batch * num_batches, setup.problem.minibatch_size)
    reason = f"the problem's recipe gives it for a global batch of {batch * num_batches}"
    if num_batches > 1 and not (algorithm.synchronous or algorithm.decentralised or isinstance(algorithm, WithClients)):
        steps /= num_batches
        reason += f", in {num_batches} stale updates"
    return _replace_setting_(defaults, setup, RATE, float(f"{rate * steps**exponent:.3g}"), reason)


def _choose_epochs_(defaults: Defaults, setup: Setup, recipe: Recipe, global_batch: int) -> Setup:
    budget = setup.settings.budget
    if not (defaults.has(EPOCHS) and budget.epochs):
        return setup
    usual = setup.problem.minibatch_size
    growth = max(1.0, global_batch / usual / recipe.compare_steps(global_batch, usual))
    epochs = math.ceil(round(10 * recipe.epochs * growth * len(setup.algorithm.seeds(0)), 6)) / 10
    defaults.replace_(EPOCHS, epochs, "the problem's recipe gives it")
    return replace(setup, settings=replace(setup.settings, budget=replace(budget, epochs=epochs)))


def _replace_setting_(defaults: Defaults, setup: Setup, key: str, value: Any, reason: str) -> Setup:
    defaults.replace_(key, value, reason)
    return replace(setup, algorithm=replace(setup.algorithm, **{key.removeprefix("algorithm."): value}))
