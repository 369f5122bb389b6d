"""Says when workers with shards of unequal sizes minimise another loss than `train/loss`, and what helps."""

import torch

from algorithms.parts.combining.rules import find_combining
from algorithms.parts.optimizers.built_in import Momentum, Optimizer, PlainSGD
from algorithms.parts.optimizers.torch_optimizers import TorchOptimizer, optimizer_class
from algorithms.parts.servers.algorithm import ServerAlgorithm
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.problems.dry_runs import get_dry_run_results
from harness.runner.program.stream_division import is_divided
from harness.runner.setup import Setup
from harness.sampling.local_policies import LocalData, Sharded

BY_SIZE = "data.weights=size"
UNEQUAL = 0.05  # sizes matter from this total variation distance between equal weights and weights by size


def describe_unequal_shards(setup: Setup) -> str:
    """Return a phrase that says why training does not minimise `train/loss`; "" if the shards' sizes do not matter."""
    if setup.data.weighs_by_size or isinstance(setup.data, Sharded):
        return ""
    keeps_value_per_sample = setup.algorithm.takes == "samples"
    if keeps_value_per_sample and not isinstance(setup.algorithm, GradientAlgorithm):
        return ""  # this is coordinate descent, which has the same optimum however often it visits a sample
    sizes = list_shard_sizes(setup)
    if not sizes or max(sizes) - min(sizes) <= 1:
        return ""
    total = sum(sizes)
    distance = sum(abs(size / total - 1 / len(sizes)) for size in sizes) / 2
    if distance < UNEQUAL:
        return ""
    shards = f"the workers' shards are unequal, with {min(sizes):,} to {max(sizes):,} samples"
    return f"{shards}, and count the same, so training minimises another loss than train/loss, which pools the samples"


def blame_unequal_shards(setup: Setup) -> str:
    """Return the cause and the fix if training minimises another loss than `train/loss`; else ""."""
    cause = describe_unequal_shards(setup)
    if not cause:
        return ""
    obstacle = find_obstacle(setup)  # (reason, fix), or None
    return f"{cause}: {obstacle[1]}, and set {BY_SIZE}" if obstacle else f"{cause}: set {BY_SIZE}"


def find_obstacle(setup: Setup) -> tuple[str, str] | None:
    """Return why `data.weights=size`, which scales each worker's gradient, would not help, and the fix; else None."""
    algorithm = setup.algorithm
    if algorithm.releases_gil(setup.problem):
        has_minibatches = isinstance(algorithm, GradientAlgorithm)
        instead = "algorithm.batch_size=2 or more" if has_minibatches else "algorithm=all_reduce"
        return "a native kernel takes the steps", f"use {instead}"
    if any(term.is_injected for term in setup.problem.loss_terms.terms.values()):
        return "the model adds the gradient of an auxiliary loss itself", "return that loss from the model"
    if not find_combining(algorithm).is_mean:
        return "a rule other than the mean may undo the weights", "use algorithm/combining=mean"
    if algorithm.known_settings.consistency == "backup_workers":
        return "backup workers drop the gradients of slow workers", "use algorithm.consistency=synchronous"
    if setup.timetable is not None and not algorithm.synchronous:
        return "a worker that returns would make up for its absence with very long steps", "leave out the absences"
    if averages_gradients(setup):  # clipping and the optimizer then see only the weighted mean, and cannot undo it
        return None
    if isinstance(algorithm, GradientAlgorithm) and algorithm.max_grad_norm is not None:
        return "clipping each worker's gradient would undo its weight", "use algorithm.max_grad_norm=null"
    optimizer = algorithm.known_settings.optimizer
    if optimizer is not None and not _is_linear(optimizer) and not isinstance(algorithm, ServerAlgorithm):
        reason = f"each worker's own {type(optimizer).__name__} may rescale its gradients"
        return reason, "use algorithm/optimizer=sgd or momentum"
    return None


def list_shard_sizes(setup: Setup) -> list[int]:
    """Return the samples of each shard; [] if there are no shards. Workers that split a model have the same one."""
    if not isinstance(setup.data, LocalData) or is_divided(setup):
        return []
    _, num_shards = setup.preflight.batch_of(0, setup.num_workers)
    results = get_dry_run_results(setup.problem)  # used as a cache
    key = "sizes of shards", repr(setup.data.rule), num_shards, setup.settings.seed
    if key not in results:
        results[key] = [len(part) for part in setup.data.parts(setup.problem, num_shards, setup.settings.seed)]
    return results[key]


def averages_gradients(setup: Setup) -> bool:
    """Return whether all workers' gradients are averaged before they are clipped and the optimizer gets them."""
    return setup.algorithm.synchronous and not setup.algorithm.decentralised


def _is_linear(optimizer: Optimizer) -> bool:
    """Return whether an optimizer's steps are known to be proportional to its gradients."""
    if isinstance(optimizer, TorchOptimizer):
        return optimizer_class(optimizer.name) is torch.optim.SGD
    return type(optimizer).over in (PlainSGD.over, Momentum.over)  # a subclass that overrides `over` builds another one
