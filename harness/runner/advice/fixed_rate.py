"""Warns if a statistical efficiency of about 1 / workers comes from the learning rate, and not from the algorithm.

Workers that average their steps make fewer steps in an epoch. At the baseline's learning rate these steps are no longer
than the baseline's, so the run needs as many of them, whatever the algorithm.
"""

import math

from harness.records.metrics import Summary
from harness.runner.baselines.setups import FOUND, make_baseline
from harness.runner.defaults.batch import count_global_batch
from harness.runner.defaults.recipe import build_recipe_optimizer, get_recipe, is_same_kind
from harness.runner.setup import Setup
from harness.runner.shard_sizes import describe_unequal_shards
from harness.terminal.caveats import Caveat
from harness.terminal.speedup import FAIR

ABOUT = 1.4  # an efficiency counts as 1 / workers if it is within this factor of it


def warn_about_fixed_rate(setup: Setup, summary: Summary) -> Caveat | None:
    """Return a warning with the command for a fair comparison; None if the learning rate does not explain the run."""
    efficiency = summary.get("stat/efficiency_ratio", summary.get("stat/efficiency_at_common_value"))
    workers = setup.num_workers
    if efficiency is None or workers == 1 or not 1 / ABOUT <= efficiency * workers <= ABOUT:
        return None
    if not _averages_at_baseline_rate(setup) or _has_measured_rate(setup) or describe_unequal_shards(setup):
        return None
    cause = "since the workers average their steps at the learning rate of one worker"
    tune_command = summary.get("speedup/tune_command")
    fix = FAIR + tune_command if tune_command else "for a fair comparison, tune its rate and the baseline's separately"
    return Caveat("unfair", f"the statistical efficiency is about 1 / workers, {cause}", fix)


def _has_measured_rate(setup: Setup) -> bool:
    """Return whether the run's learning rate is at least the best one that was measured for its global batch.

    These measurements are part of the problem's recipe, its best known training, and hold for the recipe's optimizer.
    """
    recipe = get_recipe(setup)
    optimizer = setup.algorithm.known_settings.optimizer
    if not recipe or not recipe.tuned_rates:
        return False
    if not optimizer or not is_same_kind(optimizer, build_recipe_optimizer(setup)):
        return False
    batch = count_global_batch(setup)
    largest_tuned_batch, _its_rate = recipe.tuned_rates[-1]
    if largest_tuned_batch < min(batch, recipe.critical_batch):  # the rate may rise beyond the tuned batches
        return False
    best_rate = recipe.find_rate(batch, setup.problem.minibatch_size)
    rate = setup.algorithm.learning_rate
    return rate > best_rate or math.isclose(rate, best_rate, rel_tol=0.01)  # a default rate has three digits


def _averages_at_baseline_rate(setup: Setup) -> bool:
    """Return whether each worker has the baseline's batch size and learning rate, and the workers average."""
    algorithm = setup.algorithm
    is_baseline_automatic = setup.settings.baseline in FOUND  # it is not tuned, named by its id, or turned off
    if not is_baseline_automatic or algorithm.compared_with != "sgd":
        return False
    baseline = make_baseline(setup).algorithm
    is_same = (algorithm.learning_rate, algorithm.batch_size) == (baseline.learning_rate, baseline.batch_size)
    averages = algorithm.decentralised or setup.step_samples > algorithm.batch_size
    return is_same and averages and not algorithm.known_settings.linear_scaling
