"""Gives a run's baseline the problem's sequential training, wherever the user has left the algorithm's defaults.

So the baseline does not depend on the number of workers. It always has the run's optimizer and schedule, whose gain
would otherwise count as a speedup. If the user has chosen the learning rate, it keeps the batch that this rate suits.
"""

from dataclasses import replace
from typing import Any

from algorithms.parts.optimizers.built_in import PlainSGD
from algorithms.parts.optimizers.schedules import Constant
from harness.runner.defaults.keys import BATCH, BATCH_RATE, PROBLEMS_BATCH, RATE
from harness.runner.defaults.rate import find_sequential_rate
from harness.runner.setup import Setup
from harness.settings.defaults import Defaults, written

CONSTANT = Constant(warmup_epochs=0.0, warmup_start=0.1)  # the constant schedule, with the values of its YAML file


def choose_baseline_settings(defaults: Defaults, setup: Setup) -> Setup:
    """Return the setup with the defaults of its baseline. The rules for the run's own defaults must come first."""
    if setup.algorithm.compared_with != "sgd":  # the baseline is the algorithm itself, or there is none
        return replace(setup, budget_recipe=None)  # so no recipe gives the baseline a budget of its own
    return replace(setup, baseline_settings=_choose_settings(defaults, setup))


def _choose_settings(defaults: Defaults, setup: Setup) -> dict[str, Any]:
    """Return the settings of SGD in which the baseline follows the problem, and not the run."""
    if not _is_default(defaults, RATE, BATCH_RATE):
        return {}
    settings: dict[str, Any] = {}
    algorithm = setup.with_workers(1).algorithm
    problem = setup.problem
    optimizer = algorithm.known_settings.optimizer
    is_sgd = optimizer is None or type(optimizer) is PlainSGD
    batch_size = algorithm.count_batch_samples(problem)
    # Replace a default batch by the problem's minibatch. Single samples stay for a native kernel or another optimizer.
    if _is_default(defaults, BATCH, PROBLEMS_BATCH) and (is_sgd or batch_size > 1):
        has_kernel = problem.kernel is not None and setup.hardware.runs_kernels
        batch_size = 1 if has_kernel and batch_size == 1 else setup.undivided_minibatch_size
        settings["batch_size"] = batch_size
    if is_sgd:
        settings["learning_rate"] = find_sequential_rate(defaults, setup, batch_size)
    return settings


def _is_default(defaults: Defaults, key: str, problems_value: str) -> bool:
    """Return whether a setting was replaced by a rule, is the interpolation `problems_value`, or is as in conf/."""
    if key in defaults.notes or written(defaults.config, key) == problems_value:  # a rule notes each key it replaces
        return True
    return defaults.has_usual(key.removeprefix("algorithm."))
