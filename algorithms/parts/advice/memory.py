"""Suggests settings with which workers need less memory, and estimates how much each one saves."""

from dataclasses import replace
from functools import singledispatch
from math import ceil

import torch

from algorithms.base import Algorithm
from algorithms.fsdp import FSDP
from algorithms.inner import InnerFSDP, InnerParallel3D
from algorithms.model_parallel import ModelParallel
from algorithms.parallel_3d import Parallel3D
from algorithms.parts.context.checks import is_worth_doubling
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.pipeline.micro_batch_counts import fewer_held
from algorithms.parts.pipeline.schedules import GPipe
from algorithms.parts.pipeline.stages import most_stages
from algorithms.parts.replica.outer import OuterAlgorithm
from algorithms.parts.tensor_parallel.plan import allows_sequence_parallel, larger_degree
from algorithms.pipeline import Pipeline
from algorithms.tensor_parallel import TensorParallel
from harness.core.contract.memory_use import MemoryUse, Saving
from harness.problems.base import Problem
from harness.problems.outline import shapes_of


@singledispatch
def savings_of(algorithm: Algorithm, problem: Problem, num_workers: int, use: MemoryUse) -> list[Saving]:
    """Return the savings that apply to any algorithm: a smaller batch, bfloat16, a stateless optimizer, or FSDP."""
    found = []
    least = algorithm.least_batch
    size = algorithm.batch_size
    if size > least:
        fits = max(least, min(use.samples(size), size - 1))
        saved_bytes = (1 - fits / size) * use.passing_bytes
        found.append(Saving(f"algorithm.batch_size={fits}", saved_bytes, saved_bytes))
    if "bfloat16" in problem.dtypes and problem.dtype != "bfloat16":
        activations_too = algorithm.known_settings.param_dtype in (None, problem.dtype)
        times = 4.0 if problem.dtype == "float64" else 2.0
        found.append(use.kept_less("problem.dtype=bfloat16", times, passing_too=activations_too))
    if isinstance(optimizer := algorithm.known_settings.optimizer, Optimizer) and not optimizer.is_stateless:
        found.append(Saving("algorithm/optimizer=sgd", use.state_bytes, use.state_bytes))
    if not algorithm.splits_model and num_workers > 1:
        # FSDP shards gradients too, which `kept_bytes` does not include
        found.append(Saving("algorithm=fsdp", (1 - 1 / num_workers) * use.kept_bytes, use.kept_bytes))
    return found


_of_any = savings_of.dispatch(Algorithm)


@savings_of.register
def _(algorithm: OuterAlgorithm, problem: Problem, num_workers: int, use: MemoryUse) -> list[Saving]:
    inner = algorithm.inner
    size = algorithm.inner.size(num_workers)
    # sizes that leave at least two replicas
    sizes = [each for each in range(2, num_workers // 2 + 1) if num_workers % each == 0]
    if isinstance(inner, InnerFSDP | InnerParallel3D):
        own = savings_of(inner.algorithm(algorithm), problem, size, use)
        found = [replace(each, typed=inner.in_its_words(each.typed)) for each in own if "workers" not in each.typed]
        is_sharded = isinstance(inner, InnerFSDP) and not inner.shard_size
        group = ""
        shards = size
        sizes = [each for each in sizes if each > size and is_sharded]
    else:
        found = _of_any(algorithm, problem, 1, use)
        group = "algorithm/inner=fsdp "
        shards = 1
    for more in [each for each in sizes if each >= use.sharers(shards) > 0][:1] or sizes[-1:]:
        found.append(use.kept_less(f"{group}algorithm.inner.num_workers={more}", more / shards))
    return found


@savings_of.register
def _(algorithm: FSDP, problem: Problem, num_workers: int, use: MemoryUse) -> list[Saving]:
    found = [] if algorithm.checkpointing is True else [use.passing_less("algorithm.checkpointing=true")]
    if not algorithm.reshard_after_forward:
        dtype = getattr(torch, algorithm.param_dtype or problem.dtype)
        gathered_bytes = sum(each.numel() for each in shapes_of(problem).parameters()) * dtype.itemsize
        found.append(Saving("algorithm.reshard_after_forward=true", 0, min(gathered_bytes, use.passing_bytes)))
    shards = algorithm.shards(num_workers)
    if shards < num_workers:
        found.append(use.kept_less("algorithm.shard_size=0", num_workers / shards))
    elif more := use.sharers(num_workers):
        settings = f"hardware.num_workers={more}"
        if algorithm.shard_size > 0:
            settings += " algorithm.shard_size=0"
        found.append(use.kept_less(settings, more / num_workers))
    return [*found, *_of_any(algorithm, problem, num_workers, use)]


@savings_of.register
def _(algorithm: TensorParallel, problem: Problem, num_workers: int, use: MemoryUse) -> list[Saving]:
    found = []
    sequence_parallel = algorithm.sequence_parallel
    if not sequence_parallel and num_workers > 1 and allows_sequence_parallel(problem, num_workers):
        found.append(use.passing_less("algorithm.sequence_parallel=true", num_workers))
    if more := larger_degree(problem, num_workers, use.sharers(num_workers), sequence_parallel):
        found.append(use.kept_less(f"hardware.num_workers={more}", more / num_workers, passing_too=True))
    return [*found, *_of_any(algorithm, problem, num_workers, use)]


@savings_of.register
def _(algorithm: Pipeline, problem: Problem, num_workers: int, use: MemoryUse) -> list[Saving]:
    schedule = algorithm.pipeline_schedule
    most = most_stages(problem) // schedule.stages_per_worker
    held = fewer_held(schedule, num_workers, algorithm.micro_batches, algorithm.batch_size)
    found = [use.passing_less(settings, times) for settings, times in held.items()]
    more = [number for number in range(num_workers + 1, most + 1) if schedule.fits(number, algorithm.micro_batches)]
    activations_too = isinstance(schedule, GPipe)  # with 1F1B, more stages also hold more micro-batches
    needed = ceil(num_workers * use.peak_bytes / use.limit_bytes) if activations_too else use.sharers(num_workers)
    enough = [number for number in more if number >= needed]
    for number in enough[:1] or more[-1:]:
        found.append(use.kept_less(f"hardware.num_workers={number}", number / num_workers, activations_too))
    return [*found, *_of_any(algorithm, problem, num_workers, use)]


@savings_of.register
def _(algorithm: ModelParallel, problem: Problem, num_workers: int, use: MemoryUse) -> list[Saving]:
    return savings_of(algorithm.pipeline, problem, num_workers, use)


@savings_of.register
def _(algorithm: Parallel3D, problem: Problem, num_workers: int, use: MemoryUse) -> list[Saving]:
    shape = algorithm.mesh.shape(num_workers)
    mesh = algorithm.mesh
    schedule = algorithm.pipeline_schedule
    sequence_parallel = bool(algorithm.sequence_parallel)
    micro_batches = algorithm.micro_batches
    found = [] if algorithm.checkpointing is True else [use.passing_less("algorithm.checkpointing=true")]
    if not sequence_parallel and replace(algorithm, sequence_parallel="auto").uses_sequence_parallel(problem, shape):
        found.append(use.passing_less("algorithm.sequence_parallel=true", shape.tensor))
    if shape.pipeline > 1:
        held = fewer_held(schedule, shape.pipeline, micro_batches, algorithm.batch_size)
        found += [use.passing_less(settings, times) for settings, times in held.items()]
    if shape.replicas > 1 and not algorithm.shard_data:
        found.append(use.kept_less("algorithm.shard_data=true", shape.replicas))
        if not algorithm.distributed_optimizer:
            saved_bytes = (1 - 1 / shape.replicas) * use.state_bytes  # master weights are sharded too
            most_bytes = 1.5 * saved_bytes if algorithm.master_weights else saved_bytes
            found.append(Saving("algorithm.distributed_optimizer=true", saved_bytes, most_bytes))
    if wider := larger_degree(problem, shape.tensor, 2 * shape.tensor, sequence_parallel):
        settings = mesh.longer(shape, "tensor", wider)
        found.append(use.kept_less(settings, wider / shape.tensor, passing_too=True))
    if is_worth_doubling(problem, shape):
        found.append(use.passing_less(mesh.longer(shape, "context", 2 * shape.context), 2))
    deeper = 2 * shape.pipeline
    if deeper * schedule.stages_per_worker <= most_stages(problem) and schedule.fits(deeper, micro_batches):
        found.append(use.kept_less(mesh.longer(shape, "pipeline", deeper), 2, isinstance(schedule, GPipe)))
    return [*found, *_of_any(algorithm, problem, num_workers, use)]
