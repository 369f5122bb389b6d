"""The setups of a run's two baselines: sequential SGD, and the run itself with one worker."""

import math
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from algorithms.parts.optimizers.built_in import PlainSGD
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.sgd import SGD
from harness.budget import Budget
from harness.core.checkpoints.attempt import Checkpointing
from harness.core.checkpoints.faults import Faults
from harness.records.outcome import Outcome
from harness.runner.checks.budget import why_length_matters
from harness.runner.checks.schedule import schedule_by_samples
from harness.runner.defaults.baseline import CONSTANT
from harness.runner.defaults.epochs import count_recipe_epochs
from harness.runner.defaults.recipe import build_recipe_optimizer, get_recipe, is_same_kind
from harness.runner.program.evaluation_place import get_metric_schedule
from harness.runner.setup import Setup

FOUND = ("auto", "fresh", "full")  # with these values of `baseline`, the harness finds or runs the baseline
RESERVE = 4  # if a run ends at its target, its baselines get at least this many times its epochs
LONGER = 1.5  # a run must hold its target for 25% more samples, up to an evaluation; this factor leaves room for that


def make_baseline(setup: Setup) -> Setup:
    """Return the baseline's setup: the problem's best known sequential run, with the settings that the user has chosen.

    A default budget grows with the workers of the run, so the baseline gets the default budget for its own batch size.
    """
    baseline = _make_sgd_setup(setup, setup.baseline_settings)
    epochs = baseline.epochs
    if setup.budget_recipe is not None:
        batch_size = baseline.algorithm.count_batch_samples(setup.problem)
        epochs = min(epochs, count_recipe_epochs(setup.budget_recipe, batch_size, setup.undivided_minibatch_size))
    if rates := setup.found_rates:
        batch_size = rates.baseline_batch_size or baseline.algorithm.batch_size
        algorithm = replace(baseline.algorithm, learning_rate=rates.baseline_rate, batch_size=batch_size)
        baseline = replace(baseline, algorithm=algorithm)
        if rates.baseline_epochs and (why_length_matters(setup) or not setup.settings.budget.may_end_early):
            epochs = rates.baseline_epochs
    budget = replace(baseline.settings.budget, epochs=epochs)
    return replace(baseline, settings=replace(baseline.settings, budget=budget))


def make_sequential_baseline(setup: Setup) -> Setup:
    """Return the sequential baseline: SGD or, for a search or an ensemble, the algorithm itself on one worker."""
    return make_sequential(setup) if setup.algorithm.compared_with == "itself" else make_baseline(setup)


def lengthen_baseline(baseline: Setup) -> Setup:
    """Return a baseline with enough further epochs to decide any crossing of the target within its present budget."""
    budget = replace(baseline.settings.budget, epochs=LONGER * baseline.epochs)
    return replace(baseline, settings=replace(baseline.settings, budget=budget))


def make_matching_baseline(setup: Setup) -> Setup:
    """Return the baseline with the run's optimizer and budget, even if these are defaults. A tuning starts from it."""
    return _make_sgd_setup(setup, replaced={})


def _make_sgd_setup(setup: Setup, replaced: Mapping[str, Any]) -> Setup:
    """Return the setup of the fastest sequential code, on one worker with one thread of the same hardware.

    That is per-sample SGD if the problem has a native kernel that the hardware can run, otherwise SGD with the learning
    rate and batches of the problem's recipe. Without a recipe they are the run's. The kernel takes the problem's
    learning rate, unless the run is per-sample SGD itself. Data servers are left out, since one worker has all rows.

    Args:
        replaced: the settings of SGD that take the place of the run's.
    """
    algorithm = keep_one_worker(setup).algorithm
    problem = setup.problem
    is_per_sample_sgd = algorithm.batch_size == 1 and algorithm.is_sgd and not get_metric_schedule(setup)
    if problem.kernel is not None and setup.hardware.runs_kernels and not is_per_sample_sgd:
        plain = PlainSGD(weight_decay=0.0)
        best = SGD(problem.learning_rate, batch_size=1, accumulate=1, optimizer=plain, schedule=CONSTANT)
        # Workers that run a native kernel cannot evaluate the model.
        setup = replace(setup, settings=replace(setup.settings, evaluate_on="auto"))
    else:
        optimizer = algorithm.known_settings.optimizer or PlainSGD(weight_decay=0.0)
        schedule = algorithm.known_settings.schedule or CONSTANT
        # Federated clients pick their own samples, and a batch size of 0 then stands for all of a client's data.
        size = algorithm.count_batch_samples(problem) if algorithm.takes == "own" else algorithm.batch_size
        accumulate = _count_micro_batches(setup)
        best = SGD(algorithm.learning_rate, size, accumulate=accumulate, optimizer=optimizer, schedule=schedule)
        if isinstance(algorithm, GradientAlgorithm):
            best = replace(best, max_grad_norm=algorithm.max_grad_norm, autocast=algorithm.autocast)
        best = _apply_recipe(replace(best, **replaced), setup)
    # `suited` lists the run's replaced defaults. It is emptied, so that equal baselines have the same name.
    return replace(make_sequential(setup), algorithm=best, choices=setup.choices | {"algorithm": "sgd"}, suited={})


def _apply_recipe(sequential: SGD, setup: Setup) -> SGD:
    """Return SGD with the rate, batch and optimizer of the problem's recipe, which is its best known training."""
    recipe = get_recipe(setup)
    if recipe is None or (sequential.releases_gil(setup.problem) and setup.hardware.runs_kernels):
        return sequential
    optimizer = build_recipe_optimizer(setup)
    if sequential.optimizer == PlainSGD(weight_decay=0.0):  # the recipe's optimizer replaces it, and brings its warmup
        if sequential.schedule == CONSTANT:
            sequential = replace(sequential, schedule=replace(CONSTANT, warmup_epochs=recipe.warmup_epochs))
    elif is_same_kind(sequential.optimizer, optimizer):
        optimizer = sequential.optimizer  # the recipe's rate suits the run's optimizer, which keeps its weight decay
    elif type(sequential.optimizer) is not PlainSGD:
        return sequential  # the run has another kind of optimizer, for which the recipe's rate was not measured
    size = recipe.batch_size or setup.undivided_minibatch_size
    rate = recipe.learning_rate
    if setup.rated_batch_size:
        rate = float(f"{recipe.find_rate(size, setup.rated_batch_size):.3g}")
    return replace(sequential, learning_rate=rate, batch_size=size, optimizer=optimizer)


def _count_micro_batches(setup: Setup) -> int:
    """Return the number of micro-batches for the sequential baseline: the run's if memory may need them, else 1."""
    settings = setup.algorithm.known_settings
    if setup.problem.is_large:
        return settings.accumulate * settings.micro_batches
    return settings.accumulate if setup.hardware.kind == "real" else 1


def make_sequential(setup: Setup) -> Setup:
    """Return the setup of the same algorithm on one worker, without parallelism or data servers."""
    alone = keep_one_worker(setup)
    hardware = setup.hardware.without_stragglers().without_interleaving().sequential()
    return replace(alone, hardware=hardware, data=setup.sequential_data)


def keep_one_worker(setup: Setup) -> Setup:
    """Return the setup of the same algorithm on one healthy worker with local memory, without checkpoints or faults."""
    # A budget of steps, tokens or rounds becomes the same number of samples as the run has.
    budget = replace(setup.settings.budget, epochs=setup.epochs, steps=None, tokens=None, rounds=None)
    settings = replace(setup.settings, budget=budget, replay=None, weights=replace(setup.settings.weights, save=False))
    settings = replace(settings, checkpoint=Checkpointing(), faults=Faults(), evaluate_replicas=False)
    hardware = setup.hardware.without_stragglers().without_interleaving()
    healthy = replace(setup, algorithm=schedule_by_samples(setup), hardware=hardware)
    return replace(healthy.with_workers(1), settings=settings)


def match_run_length(setup: Setup, outcome: Outcome | None) -> Setup:
    """Return the setup with a budget in epochs for the baselines of a run that could end early. They run after it.

    The budget is a multiple of the epochs that the run took, rounded up to a power of two so that other runs can reuse
    the baselines. The baselines also end at the target. Without an outcome, they get the largest possible budget.
    """
    target = setup.settings.target
    epochs = setup.epochs
    has_target = target.level is not None and target.resolution is not None
    if outcome is not None and not why_length_matters(setup):
        unrounded_epochs = (RESERVE if has_target else 1) * outcome.summary["progress/epoch"]
        epochs = min(epochs, 2.0 ** math.ceil(math.log2(unrounded_epochs)))
    budget = Budget(epochs, setup.settings.budget.observations, until_target=has_target)
    return replace(setup, settings=replace(setup.settings, budget=budget))
