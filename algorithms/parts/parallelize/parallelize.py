"""Builds a worker's part of a split model, as torchtitan's `parallelize_llama` does (Liang et al., arXiv:2410.06511).

The order of the techniques matters. Each of them replaces parameters, or wraps the `forward` of modules, as the earlier
ones have left them. A large model has no values until all have been applied, so no worker ever holds all of it.
"""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from algorithms.parts.context.split import ContextSplit
from algorithms.parts.experts.split import ExpertSplit
from algorithms.parts.float8.layers import Float8Layers
from algorithms.parts.fsdp.checkpointing import checkpoint_blocks_
from algorithms.parts.fsdp.sharded_parameters import ShardedParameters
from algorithms.parts.fsdp.wrapping import Sharding
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.parallelize.compiling import (
    can_compile_loss,
    compile_blocks_,
    explain_eager_blocks,
    keep_hooks_eager_,
)
from algorithms.parts.parallelize.local_model import LocalModel, LocalStages, WholeModel
from algorithms.parts.parallelize.settings import Parallelism, optimizer_of
from algorithms.parts.parallelize.sharding import plan_sharding, shard_blocks_
from algorithms.parts.replica.replica import Replica
from algorithms.parts.replica.split import SoleReplica
from algorithms.parts.split_models.flat_parameters import FlatParameters
from algorithms.parts.split_models.local_weights import LocalWeights, SplitStep
from algorithms.parts.split_models.master_parameters import MasterParameters
from algorithms.parts.split_models.trace import trace_of
from algorithms.parts.step.footprint import Footprint
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.parts.tensor_parallel.layers import LayerSplit
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.worker import Worker
from harness.core.worker.compiler import Compiler, find_compiler
from harness.problems.base import Problem


def parallelize(  # noqa: C901 - one `if` for each technique, in the order in which they are applied
    algorithm: GradientAlgorithm,
    problem: Problem,
    worker: Worker,
    settings: Parallelism,
    *,
    mesh: WorkerMesh | None = None,
    replica_class: Callable[..., Replica] = SoleReplica,
    footprint: Footprint | None = None,
) -> Replica:
    """Build this worker's part of the model, with its optimizer. All workers call this together.

    Args:
        algorithm: gives the batch size, the optimizer, accumulation, clipping and autocast.
        mesh, replica_class: for a run with several replicas, its mesh, which ends in `settings.axes`, and
            `SplitReplica`.
        footprint: measures the memory of the first step under FSDP.
    """
    mesh = mesh or WorkerMesh(settings.axes, worker.rank)
    with worker.clock.paused():
        tensors, experts, context = _prepare_splits(problem, worker, mesh, settings)
        float8 = Float8Layers(problem, settings.float8_recipe, settings.float8_skip)
        sharding = plan_sharding(problem, worker, mesh, settings, experts) if settings.uses_fsdp else None
        compiler = _prepare_compiler(problem, worker, settings, tensors)

    # 1. Build the model, on "meta" if it is large. In a pipeline, cut it and keep this worker's stages.
    model_class = LocalStages if settings.uses_axis("pipeline") else WholeModel
    local = model_class(algorithm, problem, worker, mesh, settings, tensors, context, is_compiled=compiler is not None)

    with worker.clock.paused():
        # 2. Split experts and layers, convert the split layers to float8, and split sequences.
        if experts:
            experts.split_(local.model, local.slots, local.held)
        tensors.split_(local.model, local.slots, local.held)
        float8.convert_(local.model, local.held)
        if context:
            context.split_(local.model)

        # 3. Compile each block, checkpoint its activations, and shard its parameters.
        for group in local.group_blocks():
            if compiler:
                compile_blocks_(group.blocks or [group.model], compiler)
            if settings.checkpointing:
                trace = trace_of(problem)
                early_stop = settings.checkpoint_early_stop
                checkpoint_blocks_(group.blocks, trace, settings.checkpointing, early_stop, local.is_compiled)
            if sharding:
                shard_blocks_(group, sharding, problem, settings, algorithm.autocast)

        # 4. Give this worker's shards their initial values.
        local.fill_parameters_()

        # 5. Put together the forward and backward passes of a batch.
        run_passes = local.build_passes(footprint)
        if context:
            run_passes = partial(context.run, run_passes)
        if sharding:
            run_passes = float8.gathering(local.held, run_passes)
        elif settings.float8_cache and algorithm.accumulate * settings.micro_batches > 1:
            run_passes = float8.keeping_casts(run_passes)
        if compiler:
            keep_hooks_eager_(local.held)
            run_passes = partial(compiler.run, run_passes)

    # 6. Bind the optimizer to the shards.
    weights = _bind_optimizer(local, sharding, footprint)
    step = SplitStep(local.model, local.parameters, weights, backward=run_passes, sum_partial=tensors.sum_gradients)
    return replica_class(algorithm, mesh, worker, problem, step)


def _prepare_compiler(problem: Problem, worker: Worker, settings: Parallelism, tensors: LayerSplit) -> Compiler | None:
    """Return the compiler of the blocks, after giving it the loss; None if nothing is compiled."""
    if not settings.fused or explain_eager_blocks(problem, settings):
        return None
    compiler = find_compiler(worker, static_shapes=bool(settings.checkpointing))
    if compiler and settings.fused is True and can_compile_loss(problem, settings):
        tensors.compile_objective(compiler)
    return compiler


def _prepare_splits(
    problem: Problem, worker: Worker, mesh: WorkerMesh, settings: Parallelism
) -> tuple[LayerSplit, ExpertSplit | None, ContextSplit | None]:
    """Return the objects that split layers, experts and sequences. They create their process groups."""
    tensors = LayerSplit(
        problem,  # type: ignore[arg-type]  # without a group it takes any problem
        group=mesh.group_or_none("tensor"),
        sequence_parallel=settings.uses_sequence_parallel(problem),
        device=worker.device,
        pieces=settings.overlap_pieces,
    )
    experts = None
    if settings.sizes.expert > 1:
        experts = ExpertSplit(
            mesh,
            size=settings.sizes.expert,
            hosts=worker.hosts,
            dispatch=settings.expert_dispatch,
            skew=settings.expert_skew,
            sequence_layers=tensors.sequence_layers,
        )
    context = None
    if settings.sizes.context > 1:
        context = ContextSplit(problem, mesh, is_ring=settings.context_attention == "ring", device=worker.device)
    return tensors, experts, context


class _UpdateSettings(NamedTuple):
    """The settings that `SplitOptimizer` reads."""

    optimizer: Optimizer
    learning_rate: float
    max_grad_norm: float | None
    master_weights: bool


def _bind_optimizer(local: LocalModel, sharding: Sharding | None, footprint: Footprint | None) -> LocalWeights:
    """Return the worker's weights with their optimizer: FSDP's shards, master weights, or one flat vector."""
    algorithm = local.algorithm
    settings = local.settings
    optimizer = optimizer_of(algorithm)
    update = _UpdateSettings(optimizer, algorithm.learning_rate, algorithm.max_grad_norm, settings.master_weights)
    common = (update, local.worker, local.mesh, local.parameters)
    if sharding:
        return ShardedParameters(*common, root=local.held, sharding=sharding, footprint=footprint)
    with local.worker.clock.paused():
        replicas = local.mesh.group_or_none("data", "context")
    if local.overlap:
        return MasterParameters(*common, replicas, settings.precision, distributed=False, overlap=local.overlap)
    needs_master = settings.distributed_optimizer or any(settings.precision) or settings.sizes.expert > 1
    if local.parameters and needs_master:
        distributed = settings.distributed_optimizer
        return MasterParameters(*common, replicas, settings.precision, distributed, settings.all_reduce_gradients)
    return FlatParameters(*common, replicas)
