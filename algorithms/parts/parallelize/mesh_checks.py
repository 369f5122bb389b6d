"""Checks the settings of `parallel_3d` against its mesh and its model."""

from __future__ import annotations

from typing import TYPE_CHECKING

from algorithms.parts.context.checks import check_context
from algorithms.parts.experts.checks import check_experts
from algorithms.parts.fsdp.blocks import notes_of_blocks
from algorithms.parts.pipeline.chain_checks import check_chain, check_cuts
from algorithms.parts.pipeline.micro_batch_counts import check_batch_norm, check_micro_batches
from algorithms.parts.pipeline.schedules import OneFOneB
from algorithms.parts.pipeline.stages import check_layered, check_stages
from algorithms.parts.split_models.checks import check_no_hooks, check_splittable, notes_of_gathering, notes_of_stages
from algorithms.parts.split_models.mesh import Shape
from algorithms.parts.tensor_parallel.plan_checks import check_tensor_parallel
from harness.problems.base import Problem

if TYPE_CHECKING:
    from algorithms.parallel_3d import Parallel3D

_SHARDED_TWICE = (
    "and torch's FSDP cannot shard it for two stages of a worker: set algorithm.shard_data=false, or "
    "algorithm/pipeline_schedule=one_f_one_b"
)


def without_effect(algorithm: Parallel3D, problem: Problem, shape: Shape) -> list[str]:
    """Return warnings about settings that have no effect."""
    needs = [("sequence_parallel=true", "tensor")] if algorithm.sequence_parallel is True else []
    if algorithm.shard_data and shape.context == 1:
        needs.append(("shard_data=true", "data"))
    if algorithm.context_attention != "ring":
        needs.append(("context_attention=all_to_all", "context"))
    if not isinstance(algorithm.pipeline_schedule, OneFOneB):
        needs.append(("pipeline_schedule", "pipeline"))
    idle = {setting: f"there is one worker along {axis}" for setting, axis in needs if getattr(shape, axis) == 1}
    if (
        algorithm.master_weights
        and problem.dtype == "float32"
        and "bfloat16" in problem.dtypes
        and not algorithm.autocast
    ):
        idle["master_weights=true"] = "the model computes in float32 too; set problem.dtype=bfloat16"
    if algorithm.distributed_optimizer and algorithm.shard_data:
        idle["distributed_optimizer=true"] = "algorithm.shard_data=true shards the optimizer's state too"
    if shape.tensor > 1 and algorithm.tensor_overlap != "none" and not algorithm.pieces(shape):
        idle[f"tensor_overlap={algorithm.tensor_overlap}"] = "a zero-bubble schedule delays the weight gradients"
    elif (
        shape.tensor > 1 and algorithm.tensor_overlap == "all" and not algorithm.uses_sequence_parallel(problem, shape)
    ):
        idle["tensor_overlap=all"] = "without sequence parallelism it equals tensor_overlap=backward"
    if algorithm.expert_skew > 1 and not (problem.is_fake and shape.expert > 1):
        idle[f"expert_skew={algorithm.expert_skew:g}"] = (
            "it applies only to predictions with algorithm.mesh.expert above 1"
        )
    return [f"algorithm.{setting} has no effect: {why}" for setting, why in idle.items()]


def check_mesh(algorithm: Parallel3D, problem: Problem, shape: Shape) -> list[str]:
    """Refuse a model that an axis cannot split, and return warnings."""
    schedule = algorithm.pipeline_schedule
    shards = shape.replicas if algorithm.shard_data else 1
    notes = notes_of_gathering(
        algorithm.optimizer,
        shape.expert * shape.tensor * (shape.replicas if algorithm.distributed_optimizer else shards),
    )
    if shape.context > 1:
        is_ring = algorithm.context_attention == "ring"
        sequence_parallel = algorithm.sequence_parallel is True
        notes += check_context(problem, shape, is_ring, sequence_parallel)
    if shape.expert > 1:
        check_experts(problem, shape.expert)
    if shape.tensor > 1:
        sequence_parallel = algorithm.uses_sequence_parallel(problem, shape)
        notes += check_tensor_parallel(problem, shape.tensor, "algorithm.mesh.tensor", sequence_parallel)
    if shape.pipeline > 1:
        problem = check_layered(problem)
        check_stages(problem, shape.pipeline, schedule.stages_per_worker, "algorithm.mesh.pipeline")
        check_chain(problem, algorithm.optimizer, shape.pipeline, algorithm.autocast)
        notes += notes_of_stages(algorithm.optimizer, shape.pipeline)
        no_ties = _SHARDED_TWICE if shards > 1 and schedule.stages_per_worker > 1 else ""
        num_stages = shape.pipeline * schedule.stages_per_worker
        check_cuts(problem, algorithm.balance, algorithm.micro_batch_size, num_stages, no_ties)
    elif shards > 1 or algorithm.checkpointing:
        notes += notes_of_blocks(problem)
    check_micro_batches(schedule, shape.pipeline, algorithm.micro_batches, algorithm.batch_size)
    check_splittable(problem)
    check_no_hooks(problem)
    return notes + check_batch_norm(problem, algorithm.accumulate * algorithm.micro_batches, algorithm.batch_size)
