"""Suggests settings with which workers need less memory, and estimates how much each one saves."""

from functools import singledispatch
from typing import Any

from algorithms.base import Algorithm
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.parallelize.memory import find_split_savings
from algorithms.parts.parallelize.settings import SplitSettings
from algorithms.parts.replica.outer import OuterAlgorithm
from harness.core.contract.memory_use import MemoryUse, Saving
from harness.problems.base import Problem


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
    optimizer = algorithm.known_settings.optimizer
    if isinstance(optimizer, Optimizer) and not optimizer.is_stateless:
        found.append(Saving("algorithm/optimizer=sgd", use.state_bytes, use.state_bytes))
    if not algorithm.splits_model and num_workers > 1:
        # FSDP shards gradients too, which `kept_bytes` does not include
        found.append(Saving("algorithm=fsdp", (1 - 1 / num_workers) * use.kept_bytes, use.kept_bytes))
    return found


_of_any = savings_of.dispatch(Algorithm)


@savings_of.register(SplitSettings)
def _savings_of_split(algorithm: Any, problem: Problem, num_workers: int, use: MemoryUse) -> list[Saving]:
    own = find_split_savings(algorithm, problem, num_workers, algorithm.batch_size, use)
    return [*own, *_of_any(algorithm, problem, num_workers, use)]


@savings_of.register
def _savings_of_outer(algorithm: OuterAlgorithm, problem: Problem, num_workers: int, use: MemoryUse) -> list[Saving]:
    inner = algorithm.inner
    found = _of_any(algorithm, problem, 1, use)
    # These sizes leave at least two replicas.
    sizes = [each for each in range(2, num_workers // 2 + 1) if num_workers % each == 0]
    option = "algorithm/inner=fsdp "
    shards = 1
    if isinstance(inner, SplitSettings) and hasattr(inner, "shard_size"):  # this inner step can shard the model itself
        option = ""
        shards = inner.size(num_workers)
        own = find_split_savings(inner, problem, shards, algorithm.batch_size, use)
        found = [each for each in own if inner.setting_names.num_workers not in each.typed] + found
        shards_among_all = inner.describe_split(shards).uses_axis("shard") and not inner.shard_size
        sizes = [each for each in sizes if each > shards and shards_among_all]
    enough = [each for each in sizes if each >= use.sharers(shards) > 0]
    for size in enough[:1] or sizes[-1:]:
        found.append(use.kept_less(f"{option}algorithm.inner.num_workers={size}", size / shards))
    return found
