"""Suggests settings of a split model with which its workers need less memory; see `advice/memory.py`.

"Kept" memory is parameters and optimizer state. "Passing" memory is activations, gradients and gathered layers.
`use.kept_less(setting, n)` and `use.passing_less(setting, n)` give the `Saving` if a setting divides that memory by n.
"""

from dataclasses import replace
from math import ceil

import torch

from algorithms.parts.context.checks import is_worth_doubling
from algorithms.parts.parallelize.settings import Parallelism, SplitSettings, choose_sequence_parallel
from algorithms.parts.pipeline.micro_batch_counts import suggest_fewer_activations
from algorithms.parts.pipeline.schedules import GPipe
from algorithms.parts.pipeline.stages import most_stages
from algorithms.parts.tensor_parallel.plan import larger_degree
from harness.core.declarations.memory_use import MemoryUse, Saving
from harness.problems.base import Problem
from harness.problems.outline import shapes_of


def find_split_savings(
    component: SplitSettings, problem: Problem, num_workers: int, batch_size: int, use: MemoryUse
) -> list[Saving]:
    """Return the settings of an algorithm or an inner step that save memory: first those that need no more workers."""
    settings = component.describe_split(num_workers)
    sizes = settings.sizes
    names = settings.names
    savings = []
    if hasattr(component, "checkpointing") and settings.checkpointing is not True:
        savings.append(use.passing_less(f"{names.prefix}.checkpointing=true"))
    if not settings.sequence_parallel and choose_sequence_parallel("auto", problem, sizes):
        savings.append(use.passing_less(f"{names.prefix}.sequence_parallel=true", sizes.tensor))
    schedule = settings.pipeline_schedule
    if schedule and settings.uses_axis("pipeline"):
        factors = suggest_fewer_activations(schedule, sizes.pipeline, settings.micro_batches, batch_size, names)
        savings += [use.passing_less(override, factor) for override, factor in factors.items()]
    savings += _shard_further(settings, problem, use)
    add_workers = _lengthen_mesh if settings.mesh else _lengthen_only_axis
    return savings + add_workers(settings, problem, use)


def _shard_further(settings: Parallelism, problem: Problem, use: MemoryUse) -> list[Saving]:
    """Return the settings with which data parallel workers keep fewer copies."""
    prefix = settings.names.prefix
    replicas = settings.sizes.replicas
    savings = []
    if not settings.reshard_after_forward:
        dtype = getattr(torch, settings.param_dtype or problem.dtype)
        gathered_bytes = sum(parameter.numel() for parameter in shapes_of(problem).parameters()) * dtype.itemsize
        most_bytes: float = min(gathered_bytes, use.passing_bytes)
        savings.append(Saving(f"{prefix}.reshard_after_forward=true", least_bytes=0, most_bytes=most_bytes))
    if settings.count_workers_along("replicate") > 1:  # each group of HSDP has a copy; `shard_size=0` makes one group
        savings.append(use.kept_less(f"{prefix}.shard_size=0", settings.count_workers_along("replicate")))
    if replicas > 1 and not settings.shard_data:
        savings.append(use.kept_less(f"{prefix}.shard_data=true", replicas))
        if not settings.distributed_optimizer:
            saved_bytes = (1 - 1 / replicas) * use.state_bytes
            most_bytes = 1.5 * saved_bytes if settings.master_weights else saved_bytes  # master weights are sharded too
            savings.append(Saving(f"{prefix}.distributed_optimizer=true", saved_bytes, most_bytes))
    return savings


def _lengthen_only_axis(settings: Parallelism, problem: Problem, use: MemoryUse) -> list[Saving]:
    """Return a larger number of workers for an algorithm that uses one technique, if any would help."""
    workers = settings.sizes.num_workers
    schedule = settings.pipeline_schedule
    needed = use.sharers(workers)  # the number of workers among which the kept memory must be sharded to fit
    if schedule:
        # More stages divide the activations too with GPipe. With 1F1B, smaller stages hold more micro-batches instead.
        activations_too = isinstance(schedule, GPipe)
        if activations_too:
            needed = ceil(workers * use.peak_bytes / use.limit_bytes)
        most = most_stages(problem) // schedule.stages_per_worker
        possible = [number for number in range(workers + 1, most + 1) if schedule.fits(number, settings.micro_batches)]
        enough = [number for number in possible if number >= needed]
        new_workers = min(enough) if enough else max(possible, default=0)  # 0 stands for no suggestion
    elif settings.uses_axis("tensor"):
        activations_too = True
        new_workers = larger_degree(problem, workers, needed, bool(settings.sequence_parallel))
    else:  # with FSDP, more workers are suggested only if it already shards over all of them
        activations_too = False
        new_workers = needed if settings.num_shards == workers else 0
    override = f"{settings.names.num_workers}={new_workers}"
    if settings.shard_size:
        override += f" {settings.names.prefix}.shard_size=0"
    return [use.kept_less(override, new_workers / workers, passing_too=activations_too)] if new_workers else []


def _lengthen_mesh(settings: Parallelism, problem: Problem, use: MemoryUse) -> list[Saving]:
    """Return meshes in which one axis has about twice the workers."""
    mesh = settings.mesh
    sizes = settings.sizes
    schedule = settings.pipeline_schedule
    assert mesh is not None and schedule is not None
    savings = []
    if wider := larger_degree(problem, sizes.tensor, 2 * sizes.tensor, bool(settings.sequence_parallel)):
        overrides = mesh.format_overrides(replace(sizes, tensor=wider), settings.names)
        savings.append(use.kept_less(overrides, wider / sizes.tensor, passing_too=True))
    if is_worth_doubling(problem, sizes):  # the sequences are long enough for twice the workers along context
        overrides = mesh.format_overrides(replace(sizes, context=2 * sizes.context), settings.names)
        savings.append(use.passing_less(overrides, 2))
    deeper = 2 * sizes.pipeline
    if deeper * schedule.stages_per_worker <= most_stages(problem) and schedule.fits(deeper, settings.micro_batches):
        overrides = mesh.format_overrides(replace(sizes, pipeline=deeper), settings.names)
        savings.append(use.kept_less(overrides, 2, passing_too=isinstance(schedule, GPipe)))
    return savings
