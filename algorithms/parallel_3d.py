"""Data, tensor and pipeline parallelism at once, in a mesh (Megatron-LM: Narayanan et al., SC 2021, section 3).

Each axis of the mesh is a way to divide the work among the workers along it:

    tensor     they split each layer (`parts/tensor_parallel/layers.py`)
    context    they split each sequence (`parts/context/plan.py`), and average their gradients with those along `data`
    pipeline   they hold successive stages (`parts/pipeline/micro_batches.py`)
    data       they train on batches of their own, and average their gradients: by one all-reduce after the backward
               passes of a batch, by a distributed optimizer (`master_parameters.py`), or with `shard_data` by
               torch's FSDP2 (Zhao et al., VLDB 2023)

Among the workers of a stage, groups of `mesh.expert` workers divide the experts of each layer
(`parts/experts/dispatch.py`).
"""

from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from functools import partial
from typing import Any, ClassVar, Literal

import torch
from torch import nn
from torch.distributed.fsdp import MixedPrecisionPolicy
from typing_extensions import override

from algorithms.base import Axis, Preflight
from algorithms.parts.context.checks import allows_both
from algorithms.parts.context.split import ContextSplit
from algorithms.parts.experts.split import Dispatch, ExpertSplit, Skew
from algorithms.parts.float8.layers import Float8Layers
from algorithms.parts.float8.settings import Float8Settings
from algorithms.parts.fsdp.blocks import in_blocks
from algorithms.parts.fsdp.checkpointing import check_checkpointing, checkpoint_
from algorithms.parts.fsdp.sharded_parameters import ShardedParameters
from algorithms.parts.fsdp.wrapping import LossRoot, Sharding
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.parallelize.mesh_checks import check_mesh, without_effect
from algorithms.parts.pipeline.balance import Balance
from algorithms.parts.pipeline.held_stages import hold_stages
from algorithms.parts.pipeline.micro_batches import Passes, cut_batch
from algorithms.parts.pipeline.schedules import PipelineSchedule
from algorithms.parts.pipeline.stages import check_costs, units
from algorithms.parts.split_models.checks import paths_differ
from algorithms.parts.split_models.flat_parameters import FlatParameters
from algorithms.parts.split_models.local_parameters import LocalParameter, local_parameters, observed_part
from algorithms.parts.split_models.local_weights import LocalWeights, SplitStep
from algorithms.parts.split_models.master_parameters import MasterParameters, Precision
from algorithms.parts.split_models.mesh import AXES, Mesh, Shape, mesh_of
from algorithms.parts.split_models.shared_batches import stream_of_tensor_group
from algorithms.parts.split_models.split_optimizer import Groups
from algorithms.parts.split_models.trace import trace_of
from algorithms.parts.split_models.unfilled import Unfilled
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.parts.step.weighing import weighing_of
from algorithms.parts.tensor_parallel.layers import LayerSplit
from algorithms.parts.tensor_parallel.overlap import PIECES
from algorithms.parts.tensor_parallel.plan import allows_sequence_parallel
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.contract.preflight import ring_pairs
from harness.core.contract.repeats import equal_passes
from harness.core.worker import Worker
from harness.errors import require
from harness.problems.base import Problem
from harness.problems.batch import Samples
from harness.problems.layered import Layered
from harness.rules import Count, optional

# the unwrapped model, the root of all sharded modules, the parameters, and the function that runs a batch's passes
_Held = tuple[nn.Module, nn.Module, Sequence[LocalParameter], Callable[[Samples], None]]


@dataclass(frozen=True)
class Parallel3D(GradientAlgorithm, Float8Settings):
    """Workers in a mesh of data, tensor and pipeline parallelism.

    Args:
        mesh: the number of workers along each axis.
        sequence_parallel: whether activations outside of split layers are sharded along the sequence; "auto" for
            wherever the model allows it.
        shard_data: whether the model is sharded along the data axis (FSDP2), and not replicated.
        checkpointing: whether to use activation checkpointing, which repeats collectives too, or the name of a
            selective policy (`parts/fsdp/selective.py`).
        micro_batches: the number of micro-batches of a batch.
        balance: the measure of a layer's cost that is used to balance the stages.
        pipeline_schedule: the order of forward and backward passes.
        optimizer: updates the parameters that a worker holds.
        schedule: the learning rate schedule.
        context_attention: how attention gets the keys and values of other workers along the context axis.
        expert_dispatch: whether a token is sent once to each host and worker, or once for each of its experts.
        expert_skew: for predictions, the number of tokens of the busiest worker's experts, as a multiple of the mean.
        shard_frozen: whether frozen parameters are sharded too, and so gathered in every pass.
        tensor_overlap: which collectives of tensor parallelism overlap matmuls; see `parts/tensor_parallel/overlap.py`.
        distributed_optimizer: whether the optimizer state is sharded along the data axis (ZeRO-1).
        master_weights: whether the optimizer updates a float32 copy of 16-bit weights.
        float32_gradients: whether the gradients of 16-bit weights are accumulated and reduced in float32.
        checkpoint_early_stop: whether a recomputation stops once the backward pass has all that it needs.
        fused: whether simulated GPUs are timed with fused kernels, unless `hardware.compute.fused` is set; "partial"
            for norms, rotary embeddings and optimizers only.
        attention_kernel: the default of `hardware.compute.kernels.attention`; None for the GPU's own choice.
        float8_cache: whether weights that are not sharded are cast to float8 once for all micro-batches of a step.
    """

    synchronous: ClassVar[bool] = True
    splits_model: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True
    tracks_state: ClassVar[bool] = True
    reshards: ClassVar[bool] = True

    mesh: Mesh
    sequence_parallel: bool | str
    shard_data: bool
    checkpointing: bool | str
    micro_batches: Count
    balance: Balance
    pipeline_schedule: PipelineSchedule
    optimizer: Optimizer
    schedule: Schedule
    _: KW_ONLY
    shard_frozen: bool = optional(False)
    tensor_overlap: Literal["none", "backward", "all"] = optional("none")
    distributed_optimizer: bool = optional(False)
    master_weights: bool = optional(False)
    float32_gradients: bool = optional(False)
    checkpoint_early_stop: bool = optional(True)
    context_attention: Literal["ring", "all_to_all"] = optional("ring")
    expert_dispatch: Dispatch = optional("per_token")
    expert_skew: Skew = optional(1.0)
    fused: bool | str = optional(False)
    attention_kernel: Literal["cudnn", "flash", "flash1", "unfused"] | None = optional(None)
    float8_cache: bool = optional(False)

    def __post_init__(self) -> None:
        super().__post_init__()
        check_checkpointing(self.checkpointing)
        given = self.sequence_parallel
        require(given in (True, False, "auto"), "algorithm.sequence_parallel", "must be true, false or auto", given)
        require(self.fused in (True, False, "partial"), "algorithm.fused", "must be true, false or partial", self.fused)

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        check_costs(problem, self.balance)
        shape = self.mesh.shape(num_workers)
        schedule = self.pipeline_schedule
        notes = check_mesh(self, problem, shape) + without_effect(self, problem, shape)
        if problem.is_fake and shape.pipeline > 1 and schedule.holds_more:
            notes.append(schedule.holds_more)
        bubble_frac = schedule.bubble_frac(shape.pipeline, self.micro_batches)
        pairs = ring_pairs(num_workers, stride=shape.stage_size)
        skew = {"predicted/expert_skew": self.expert_skew} if problem.is_fake and shape.expert > 1 else {}
        found = Preflight(shape.axes(), {"pipeline/bubble_frac": bubble_frac} | skew, notes, direct_pairs=pairs)
        return self.with_float8(found, problem)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        mesh = WorkerMesh(self.axes(worker.num_workers), worker.rank)
        step = self.step_in(mesh, worker, problem)
        part = observed_part(step.parameters, worker)
        worker.state.track_model(step.local.named, shards=step.local)
        with stream_of_tensor_group(problem, worker, mesh.size("tensor") * mesh.size("context")):
            for batch in worker.batches(problem, self.batch_size):
                step.backward(batch)
                step.local.step(self.learning_rate * self.schedule.at(worker), step.sum_partial)
                worker.observe(step.local.flat, samples=len(batch), part=part)

    def axes(self, num_workers: int) -> list[Axis]:
        """Return the mesh of the workers."""
        return self.mesh.shape(num_workers).axes()

    def step_in(self, mesh: WorkerMesh, worker: Worker, problem: Any) -> SplitStep:
        """Build this worker's shard of the model, split along `axes` of a mesh that may have further axes."""
        shape = self.mesh.shape(len(mesh.ranks(*AXES)))
        with worker.clock.paused():
            sequence_parallel = self.uses_sequence_parallel(problem, shape)
            tensor = mesh.group_or_none("tensor")
            data = mesh.group_or_none("data", "context")
            pipeline = mesh.group_or_none("pipeline")
            layers = LayerSplit(problem, tensor, sequence_parallel, worker.device, self.pieces(shape))
            sharding = None
            if data is not None and self.shard_data:  # a pipeline keeps blocks gathered until its schedule is over
                sharding = self._sharding(problem, mesh_of(data, worker.device), reshard=pipeline is None)
            layers.then.append((float8 := Float8Layers(problem, self.float8_recipe, self.float8_skip)).convert_)
            experts = None
            if shape.expert > 1:
                routing = worker.hosts, self.expert_dispatch, self.expert_skew, layers.sequence_layers
                experts = ExpertSplit(mesh, shape.expert, *routing)
                sharding = sharding and sharding.with_experts_on(experts.replicas)
            is_ring = self.context_attention == "ring"
            context = ContextSplit(problem, mesh, is_ring, worker.device) if shape.context > 1 else None
        build = self._whole_model if pipeline is None else self._stages
        model, root, parameters, passes = build(problem, worker, layers, experts, context, sharding, mesh)
        if context:
            passes = partial(context.run, passes)
        if sharding:
            with worker.clock.paused():
                passes = float8.gathering(root, passes)
        elif self.float8_cache and self.accumulate * self.micro_batches > 1:
            passes = float8.keeping_casts(passes)
        given = self, worker, Groups(tensor, pipeline=pipeline), parameters
        local: LocalWeights
        if sharding:
            local = ShardedParameters(*given, root, sharding)
        elif parameters and (self.distributed_optimizer or any(self._precision) or experts):
            local = MasterParameters(*given, data, self._precision, self.distributed_optimizer)
        else:
            local = FlatParameters(*given, data)
        return SplitStep(model, parameters, local, passes, layers.sum_gradients)

    @property
    @override
    def observes_optimizer(self) -> bool:  # type: ignore[override]
        """Whether the model's weights are the optimizer's, and not a copy that is cast or gathered from them."""
        return self.shard_data or not (self.distributed_optimizer or self.master_weights)

    @property
    @override
    def is_sgd(self) -> bool:  # type: ignore[override]
        return not self.float8

    @property
    def cuts_flat_weights(self) -> bool:
        """Whether the optimizer gets a range of a worker's flat weights, which may end inside a parameter."""
        return self.distributed_optimizer and not self.shard_data

    @property
    def micro_batch_size(self) -> int:
        """The number of samples in a micro-batch."""
        return -(-self.batch_size // (self.accumulate * self.micro_batches))

    @property
    def _precision(self) -> Precision:
        return Precision(self.master_weights, self.float32_gradients)

    def uses_sequence_parallel(self, problem: Problem, shape: Shape) -> bool:
        """Return whether activations are sharded along the sequence dimension."""
        if self.sequence_parallel != "auto":
            return bool(self.sequence_parallel)
        return shape.tensor > 1 and allows_sequence_parallel(problem, shape.tensor) and allows_both(problem, shape)

    def pieces(self, shape: Shape) -> int:
        """Return the number of chunks in which tensor-parallel collectives overlap matmuls; 0 for no overlap."""
        if self.tensor_overlap == "none" or (shape.pipeline > 1 and self.pipeline_schedule.delays_weights):
            return 0
        return PIECES if self.tensor_overlap == "all" else 1

    def _sharding(self, problem: Problem, mesh: Any, reshard: bool) -> Sharding:
        dtype = getattr(torch, problem.dtype)
        given = (mesh, reshard, paths_differ(problem), self.shard_frozen)
        master_dtype, gradient_dtype = self._precision.dtypes(dtype)
        if master_dtype == gradient_dtype == dtype:
            return Sharding(*given)
        policy = MixedPrecisionPolicy(dtype, gradient_dtype, cast_forward_inputs=False)
        return Sharding(*given, policy, master_dtype)

    def _whole_model(
        self,
        problem: Problem,
        worker: Worker,
        layers: LayerSplit,
        experts: ExpertSplit | None,
        context: ContextSplit | None,
        sharding: Sharding | None,
        mesh: WorkerMesh,
    ) -> _Held:
        """Build the model of a rank without a pipeline. Each micro-batch goes forward and then backward."""
        model = (built := Unfilled(problem, worker)).model
        blocks = list[nn.Module]()
        with worker.clock.paused():
            parameters = local_parameters(model)
            if context:
                context.record_(built)
            if experts:
                experts.split_(model, [*parameters, *built.slots])
            layers.split_(called := model, [*parameters, *built.slots])
            if context:
                context.split_(model)
            if sharding or self.checkpointing:
                called, blocks = in_blocks(model, problem)
            root = LossRoot(called, loss := layers.loss_of(self, called))
            self._wrap_(problem, root, blocks, sharding)
            built.fill_(root)
            weighing = weighing_of(problem, model, mesh)

        def run(batch: Samples) -> None:
            micro_batches = cut_batch(problem, batch, self.accumulate * self.micro_batches)
            loss_of = root.loss if sharding else loss
            if weighing:
                micro_batches, loss_of = weighing.weighted(micro_batches, loss_of)
            for micro_batch in equal_passes(micro_batches, root):
                (loss_of(micro_batch) * (len(micro_batch) / len(batch))).backward()

        return model, root, parameters, run

    def _stages(
        self,
        problem: Layered,
        worker: Worker,
        layers: LayerSplit,
        experts: ExpertSplit | None,
        context: ContextSplit | None,
        sharding: Sharding | None,
        mesh: WorkerMesh,
    ) -> _Held:
        """Build the stages of a rank in a pipeline."""

        def wrapped(layers: nn.Sequential) -> nn.Sequential:
            stage = nn.Sequential(*units(layers))
            self._wrap_(problem, stage, [*stage], sharding)
            return stage

        schedule = self.pipeline_schedule
        depth = mesh.size("pipeline")
        stages = schedule.stages_per_worker * depth, schedule.held(mesh.index("pipeline"), depth)
        held = hold_stages(
            problem,
            worker,
            self.balance,
            self.micro_batch_size,
            *stages,
            layers,
            self.autocast,
            self.optimizer.is_plain,
            wrapped if sharding or self.checkpointing else None,
            experts,
            context,
        )
        held.tie_(schedule, mesh.ranks("pipeline"))
        batch = mesh.index("replica") * mesh.size("data") + mesh.index("data")
        settings = layers.objective, mesh.group("pipeline"), self.accumulate, self.autocast, batch
        passes = Passes(problem, held, schedule, self.micro_batches, worker, *settings, mesh)
        return nn.Module(), held.own, held.parameters, passes.run

    def _wrap_(self, problem: Problem, root: nn.Module, blocks: list[nn.Module], sharding: Sharding | None) -> None:
        if self.checkpointing:
            checkpoint_(blocks, trace_of(problem), self.checkpointing, self.checkpoint_early_stop)
        if sharding:
            sharding.apply_(root, blocks)
