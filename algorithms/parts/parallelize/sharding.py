"""Applies FSDP as a `Parallelism` says: along which axes, in which dtypes, and how far it prefetches."""

from dataclasses import replace

import torch
from torch.distributed.fsdp import MixedPrecisionPolicy

from algorithms.parts.experts.split import ExpertSplit
from algorithms.parts.fsdp.inputs import InputCasts, plan_inputs
from algorithms.parts.fsdp.wrapping import Sharding, cast_around_, cast_outputs_
from algorithms.parts.parallelize.local_model import BlockGroup
from algorithms.parts.parallelize.settings import SHARD_AXES, Parallelism
from algorithms.parts.split_models.checks import paths_differ
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.problems.tokens.next_token import NextToken


def plan_sharding(
    problem: Problem, worker: Worker, mesh: WorkerMesh, settings: Parallelism, experts: ExpertSplit | None
) -> Sharding:
    """Return how this worker's modules are sharded, and create the process groups for that."""
    replicated_along = ["replicate"] if mesh.size("replicate") > 1 else []
    policy, master_dtype = _choose_dtypes(problem, settings)
    sharding = Sharding(
        mesh.device_mesh(worker.device, *replicated_along, SHARD_AXES),
        # A pipeline keeps its blocks gathered until its schedule is over.
        reshard=settings.reshard_after_forward and not settings.uses_axis("pipeline"),
        paths_differ=paths_differ(problem),
        shard_frozen=settings.shard_frozen,
        policy=policy,
        master_dtype=master_dtype,
        prefetch=settings.prefetch,
        min_block_parameters=settings.min_block_parameters,
    )
    return sharding.with_experts_on(experts.replicas) if experts else sharding


def shard_blocks_(
    group: BlockGroup, sharding: Sharding, problem: Problem, settings: Parallelism, autocast: str | None
) -> None:
    """Shard the blocks and their root in place. With `param_dtype`, also cast the model's inputs and outputs."""
    if settings.param_dtype is None:
        sharding.apply_(group.root, group.blocks)
        return
    compute_dtype = getattr(torch, settings.param_dtype)
    model_dtype = next(group.model.parameters()).dtype
    kept_inputs = plan_inputs(problem, settings.param_dtype, autocast).kept  # the inputs that can keep their dtype
    if kept_inputs:  # FSDP would cast all inputs, so hooks that spare these take its place
        cast_outputs_(group.model, model_dtype)
        policy = replace(sharding.policy, cast_forward_inputs=False)
        replace(sharding, policy=policy).apply_(group.root, group.blocks)
        InputCasts(compute_dtype, kept_inputs).attach_(group.model, group.blocks)
    else:
        # Outputs go back to the model's dtype, except for logits of which a language model wants the loss in 16 bits.
        widens_outputs = not isinstance(problem, NextToken) or problem.float32_logits or problem.has_chunked_loss
        cast_around_(group.model, inside=compute_dtype, outside=model_dtype if widens_outputs else compute_dtype)
        sharding.apply_(group.root, group.blocks)


def _choose_dtypes(problem: Problem, settings: Parallelism) -> tuple[MixedPrecisionPolicy, torch.dtype | None]:
    """Return FSDP's policy, and the dtype of the shards, which is None if they keep the model's."""
    model_dtype = getattr(torch, problem.dtype)
    master_dtype, gradient_dtype = settings.precision.dtypes(model_dtype)
    if master_dtype != model_dtype or gradient_dtype != model_dtype:  # a 16-bit model with float32 masters or gradients
        return MixedPrecisionPolicy(model_dtype, gradient_dtype, cast_forward_inputs=False), master_dtype
    param_dtype = getattr(torch, settings.param_dtype) if settings.param_dtype else None
    reduce_dtype = getattr(torch, settings.reduce_dtype) if settings.reduce_dtype else None
    return MixedPrecisionPolicy(param_dtype, reduce_dtype), None
