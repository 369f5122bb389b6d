"""Refuses settings of an outer algorithm that would give a wrong model over replicas of several workers."""

from collections.abc import Sequence

from algorithms.base import Axis
from algorithms.parts.combining.rules import Combining
from algorithms.parts.compression.compressor import Compression
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.split_models.trace import trace_of
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.errors import UserError
from harness.problems.base import Problem
from harness.problems.outline import tied_names, whole_layout


def check_composition(algorithm: GradientAlgorithm, problem: Problem, axes: Sequence[Axis], cuts_flat: bool) -> None:
    """Refuse an outer algorithm that cannot work on the shards of a replica with these axes.

    `cuts_flat` says whether a distributed optimizer divides each worker's flat weights among data parallel workers.
    """
    whole_layout(problem)  # this caches the layout on the problem, which carries it to the workers
    split_axes = {axis.name for axis in axes if axis.size > 1}  # the axes with several workers
    if algorithm.servers():  # servers get unsharded models from each replica's leader
        if "pipeline" in split_axes and (changed := trace_of(problem).changed_buffers):
            fix = "set algorithm.inner.mesh.pipeline=1, or use algorithm=local_sgd"
            raise UserError(f"the buffer {changed[0]} of a pipeline stage would not reach the server's model: {fix}")
        return
    if not split_axes:  # a replica of one worker has no shards
        return
    for name, setting in vars(algorithm).items():
        if isinstance(setting, Optimizer) and name != "optimizer":  # that one is the inner optimizer
            _check_elementwise(name, setting)
        if isinstance(setting, Compression) and not setting.is_exact:
            _check_copies(f"algorithm/{name}", problem, split_axes, cuts_flat)
        if isinstance(setting, Combining) and not setting.is_elementwise:
            rule = "must be elementwise if each worker of a replica combines a shard"
            fault = f"{type(setting).__name__}, which does not declare is_elementwise"
            raise UserError(f"algorithm/{name} {rule}, got {fault}: use algorithm/inner=none")


def _check_elementwise(name: str, optimizer: Optimizer) -> None:
    """Refuse an outer optimizer that needs whole tensors."""
    if not optimizer.is_elementwise:
        fault = f"has the optimizer {type(optimizer).__name__}, which is not elementwise"
        fix = f"use algorithm/optimizer@algorithm.{name}=sgd|nesterov|adam"
        field = f"algorithm.{name}"
        raise UserError(f"{field} {fault}, but each worker updates a shard with it: {fix}", field)


def _check_copies(field: str, problem: Problem, split_axes: set[str], cuts_flat: bool) -> None:
    """Refuse lossy compression where two workers of a replica would compress the same weights."""
    effect = f"{field} would make the copies of"
    if "pipeline" in split_axes and (tied := tied_names(problem)):
        fix = f"set algorithm.inner.mesh.pipeline=1, or {field}=none"
        raise UserError(f"{effect} the tied parameter {tied[0]} differ: {fix}")
    if cuts_flat and {"tensor", "data"} <= split_axes:
        fix = "set algorithm.inner.shard_data=true in place of algorithm.inner.distributed_optimizer=true"
        raise UserError(f"{effect} parameters that tensor parallelism does not split differ: {fix}")
