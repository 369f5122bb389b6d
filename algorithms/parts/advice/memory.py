"""Suggests settings with which workers need less memory, and estimates how much each one saves."""

from typing import Protocol, runtime_checkable

from algorithms.parts.optimizers.built_in import Optimizer
from harness.core.declarations.memory_use import MemoryUse, Saving
from harness.problems.base import Problem
lazy from algorithms.base import Algorithm


@runtime_checkable
class _AdvisingInner(Protocol):
    """An inner step that gives its own advice."""

    def suggest_savings(self, problem: Problem, num_workers: int, batch_size: int, use: MemoryUse) -> list[Saving]:
        """Return settings of `algorithm.inner` that save memory, given the number of all workers."""


def find_common_savings(algorithm: Algorithm, problem: Problem, num_workers: int, use: MemoryUse) -> list[Saving]:
    """Return the savings that apply to any algorithm: a smaller batch, bfloat16, a stateless optimizer, or FSDP."""
    savings = []
    size = algorithm.batch_size
    if size > algorithm.least_batch:
        size_that_fits = use.samples(size)
        smaller_size = max(algorithm.least_batch, min(size_that_fits, size - 1))
        saved_bytes = (1 - smaller_size / size) * use.passing_bytes  # transient memory, such as activations
        savings.append(Saving(f"algorithm.batch_size={smaller_size}", least_bytes=saved_bytes, most_bytes=saved_bytes))
    if "bfloat16" in problem.dtypes and problem.dtype != "bfloat16":
        activations_too = algorithm.known_settings.param_dtype in (None, problem.dtype)  # no other dtype computes them
        factor = 4.0 if problem.dtype == "float64" else 2.0  # by which parameters and optimizer state shrink
        savings.append(use.kept_less("problem.dtype=bfloat16", factor, passing_too=activations_too))
    optimizer = algorithm.known_settings.optimizer
    if isinstance(optimizer, Optimizer) and not optimizer.is_stateless:
        savings.append(Saving("algorithm/optimizer=sgd", least_bytes=use.state_bytes, most_bytes=use.state_bytes))
    inner = algorithm.known_settings.inner
    if isinstance(inner, _AdvisingInner):
        savings = inner.suggest_savings(problem, num_workers, size, use) + savings
    elif inner is not None:
        savings += suggest_larger_replicas(num_workers, shards=1, use=use, option="algorithm/inner=fsdp")
    elif not algorithm.splits_model and num_workers > 1:
        # FSDP shards `kept_bytes`, the parameters and optimizer state. The upper bound allows for sharded gradients.
        savings.append(Saving("algorithm=fsdp", (1 - 1 / num_workers) * use.kept_bytes, most_bytes=use.kept_bytes))
    return savings


def suggest_larger_replicas(num_workers: int, shards: int, use: MemoryUse, option: str = "") -> list[Saving]:
    """Suggest more workers per replica, with FSDP as the inner step, such that at least two replicas remain.

    Args:
        shards: the number of workers over which a replica is sharded now.
        option: the override that chooses that inner step, unless it is chosen already.
    """
    sizes = [size for size in range(shards + 1, num_workers // 2 + 1) if num_workers % size == 0]
    if not sizes:
        return []
    needed = use.sharers(shards)  # the number of shards at which the model fits; 0 if there is nothing to shard
    large_enough = [size for size in sizes if size >= needed]
    size = large_enough[0] if needed and large_enough else sizes[-1]  # the smallest that fits, else the largest
    return [use.kept_less(f"{option} algorithm.inner.num_workers={size}".lstrip(), times=size / shards)]
