"""Chooses the batch size and its micro-batches, and counts the global batch that the rate and the epochs follow."""

import math
from collections.abc import Callable
from contextlib import suppress

from algorithms.base import Algorithm, Preflight
from algorithms.parts.federation.clients import WithClients
from algorithms.parts.mixing.matrices import Mixing
from algorithms.parts.optimizers.built_in import PlainSGD
from algorithms.parts.pipeline.schedules import PipelineSchedule
from algorithms.parts.replica.outer import OuterAlgorithm
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.errors import UserError
from harness.problems.single_samples import count_least_samples
from harness.runner.checks import apply_checks
from harness.runner.checks.hardware import check_devices_exist
from harness.runner.checks.sizes import check_ranks
from harness.runner.checks.workers import fit_workers_to_layers
from harness.runner.defaults.keys import BATCH, PROBLEMS_BATCH, rebuild_group, replace_setting_
from harness.runner.defaults.recipe import find_batch_recipe, get_recipe, has_native_kernel
from harness.runner.settings import WORKERS
from harness.runner.setup import Setup
from harness.settings.defaults import ABSENT, Defaults, written
from harness.settings.resolvers import PER_WORKER

MICRO_BATCHES = "algorithm.micro_batches"
LOCAL_EPOCHS = "algorithm.local_epochs"
SMALLEST_BLOCK = "algorithm.min_block_parameters"
_SMALLEST_BLOCK = 100_000  # FSDP's hooks take milliseconds per block, and sharding one of this size saves only 0.4 MB
_WORKER_COUNT_CHECKS = (check_ranks, check_devices_exist, fit_workers_to_layers)  # they decide the number of workers


def divide_among_used_workers_(defaults: Defaults, setup: Setup) -> Setup:
    """Resolve `${per_worker:...}` for the workers that train, which may be fewer than the hardware offers."""
    config = defaults.config
    if PER_WORKER not in str(config):
        return setup
    used = find_num_workers(setup)
    if used != config.hardware.num_workers:
        defaults.replace_(WORKERS, used, "per_worker divides among the workers that train")
    if WORKERS not in defaults.notes:  # no rule has replaced the number, so the values are resolved correctly already
        return setup
    for group in ("hardware", "problem", "algorithm"):
        setup = rebuild_group(defaults, setup, group)
    return setup


def choose_minibatch_(defaults: Defaults, setup: Setup) -> Setup:
    """Give minibatches to an algorithm whose file asks for single samples, if it has no native kernel for them."""
    algorithm = setup.algorithm
    has_single_samples = algorithm.takes == "rows" and algorithm.batch_size == 1 and defaults.has(BATCH)
    if not has_single_samples or has_native_kernel(defaults, setup):
        return setup
    reason = "single samples have no native kernel here"
    return replace_setting_(defaults, setup, BATCH, setup.problem.minibatch_size, reason)


def choose_layout_(defaults: Defaults, setup: Setup) -> Setup:
    """If the problem has a tuned recipe, make steps fast: choose FSDP's blocks, micro-batches and a shared batch."""
    if get_recipe(setup) is None or find_batch_recipe(defaults, setup) is None:
        return setup
    if defaults.has(SMALLEST_BLOCK):
        setup = replace_setting_(defaults, setup, SMALLEST_BLOCK, _SMALLEST_BLOCK, "smaller blocks are slow to gather")
    if isinstance(setup.algorithm, WithClients) and defaults.has(LOCAL_EPOCHS):
        setup = replace_setting_(defaults, setup, LOCAL_EPOCHS, 1, "the problem needs only a few epochs")
    if not setup.algorithm.splits_model:
        return setup
    usual_batch = setup.problem.minibatch_size
    num_workers, preflight = find_layout(setup)
    _, num_batches = preflight.batch_of(0, num_workers)  # the batches of a step; workers that split a model share one
    workers_per_batch = num_workers // num_batches
    num_stages = math.prod(axis.size for axis in preflight.axes if axis.name == "pipeline")
    has_micro_batches = num_stages > 1 and written(defaults.config, MICRO_BATCHES) is not ABSENT
    # Each worker gets one micro-batch of half the usual batch. More of them shorten the bubble, but either they compute
    # more slowly, or their larger batch needs more samples to the target, and both cost more than the bubble.
    micro_batches = workers_per_batch if has_micro_batches else 1
    schedule = setup.algorithm.known_settings.pipeline_schedule
    if has_micro_batches and isinstance(schedule, PipelineSchedule) and not schedule.fits(num_stages, micro_batches):
        micro_batches *= 2
    if workers_per_batch > 1 and _has_default_batch(defaults):
        samples_per_worker = max(1, usual_batch // 2) if has_micro_batches else usual_batch
        reason = f"{workers_per_batch} workers share a batch"
        setup = replace_setting_(defaults, setup, BATCH, samples_per_worker * workers_per_batch, reason)
    if defaults.has(MICRO_BATCHES):
        micro_batches = min(micro_batches, setup.algorithm.batch_size)
        reason = "smaller micro-batches compute more slowly"
        setup = replace_setting_(defaults, setup, MICRO_BATCHES, micro_batches, reason)
    return setup


def _find_least_batch(setup: Setup) -> int:
    """Return the smallest batch that the algorithm and the model's BatchNorm layers can take."""
    algorithm = setup.algorithm
    if not isinstance(algorithm, GradientAlgorithm):
        return algorithm.least_batch
    least = 2 if setup.problem._has_collate_fn else count_least_samples(setup.problem)  # it may need two samples
    return max(algorithm.least_batch, least * algorithm.accumulate)


def limit_global_batch_(
    defaults: Defaults, setup: Setup, find_least: Callable[[Setup], int] = _find_least_batch
) -> Setup:
    """Give many workers smaller batches, if the recipe has a `largest_batch`. `find_least` gives the smallest one."""
    recipe = find_batch_recipe(defaults, setup)
    if recipe is None or recipe.largest_batch is None:
        return setup
    if not _has_default_batch(defaults) and BATCH not in defaults.notes:  # the batch is the user's own choice
        return setup
    global_batch = count_global_batch(setup)
    if global_batch <= recipe.largest_batch:
        return setup
    size = max(find_least(setup), setup.algorithm.batch_size * recipe.largest_batch // global_batch)
    reason = f"the problem's recipe limits the global batch to {recipe.largest_batch}"
    return replace_setting_(defaults, setup, BATCH, size, reason)


def _has_default_batch(defaults: Defaults) -> bool:
    return defaults.has(BATCH) or written(defaults.config, BATCH) == PROBLEMS_BATCH


def find_num_workers(setup: Setup) -> int:
    """Return the number of workers that the run will use. A refusal is ignored here, since the checks repeat it."""
    with suppress(UserError):
        setup, _ = apply_checks(setup, _WORKER_COUNT_CHECKS)
    return setup.num_workers


def find_layout(setup: Setup) -> tuple[int, Preflight]:
    """Return the result of `find_num_workers`, and the `Preflight` that has the axes of these workers."""
    preflight = Preflight()
    with suppress(UserError):
        setup, _ = apply_checks(setup, _WORKER_COUNT_CHECKS)
        preflight = setup.preflight
    return setup.num_workers, preflight


def averages_every_step(algorithm: Algorithm) -> bool:
    """Return whether all workers of an algorithm take each step together, on one model."""
    picks_own_samples = algorithm.takes == "own"  # as the clients of a federation do
    return algorithm.synchronous and not algorithm.decentralised and not picks_own_samples


def count_averaged_batch(setup: Setup, global_batch: int) -> int:
    """Return the part of the global batch whose noise is averaged in a model. It decides how long a step can be.

    Gossip averages only over the workers nearby. That matters for the rate of a tuned recipe, which is as high as the
    noise allows, and for plain SGD, which does not limit the length of its steps itself.
    """
    algorithm = setup.algorithm
    settings = algorithm.known_settings
    is_sgd = type(settings.optimizer or PlainSGD(0.0)) is PlainSGD
    if not (isinstance(settings.mixing, Mixing) and is_sgd and get_recipe(setup)):
        return global_batch
    with suppress(UserError):  # the checks report a graph that does not fit
        count = setup.num_workers
        if isinstance(algorithm, OuterAlgorithm):
            count = max(1, algorithm.num_replicas(count))
        return round(global_batch * settings.mixing.count_effective_neighbours(count) / count)
    return global_batch


def count_global_batch(setup: Setup) -> int:
    """Return the samples that all workers together train one model on at a time. This may need a dry run."""
    algorithm = setup.algorithm
    batch_size = algorithm.count_batch_samples(setup.problem)
    if isinstance(algorithm, WithClients):
        return min(batch_size, algorithm.count_client_samples(setup.problem)) * algorithm.clients_per_update
    if algorithm.takes == "own":  # the algorithm picks its samples itself, as a search or an ensemble does
        return batch_size
    if algorithm.splits_model:
        num_workers, preflight = find_layout(setup)
        _, num_batches = preflight.batch_of(0, num_workers)
        return batch_size * num_batches
    if isinstance(algorithm, OuterAlgorithm):
        with suppress(UserError):
            return max(1, algorithm.num_replicas(setup.num_workers)) * algorithm.step_samples(setup.num_workers)
    return batch_size * setup.num_workers
