"""Data, tensor and pipeline parallelism at once, in a mesh (Megatron-LM: Narayanan et al., SC 2021, section 3).

Each axis of the mesh is a way to divide the work among the workers along it:

    tensor     they split each layer (`parts/tensor_parallel/layers.py`)
    context    they split each sequence (`parts/context/plan.py`), and average their gradients with those along `data`
    pipeline   they hold successive stages (`parts/pipeline/micro_batches.py`)
    data       they train on batches of their own, and average their gradients: by one all-reduce after the backward
               passes of a batch, by a distributed optimizer (`master_parameters.py`), or with `shard_data` by
               torch's FSDP2 (Zhao et al., VLDB 2023)

Among the workers of a stage, groups of `mesh.expert` workers divide the experts of each layer
(`parts/experts/dispatch.py`). `parts/parallelize/parallelize.py` applies these techniques one after the other.
"""

# mypy does not see that `optional` settings are keyword-only, so that required ones may follow them.
# mypy: disable-error-code="misc"

from dataclasses import dataclass
from typing import Literal, override

from algorithms.parts.experts.split import Dispatch, Skew
from algorithms.parts.float8.settings import Float8Settings
from algorithms.parts.fsdp.checkpointing import check_checkpointing
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.parallelize.algorithm import ParallelizedAlgorithm
from algorithms.parts.parallelize.parallelize import parallelize
from algorithms.parts.parallelize.settings import Parallelism, SplitSettings
from algorithms.parts.pipeline.balance import Balance
from algorithms.parts.pipeline.schedules import PipelineSchedule
from algorithms.parts.split_models.mesh import Mesh
from harness.core.worker import Worker
from harness.errors import require
from harness.problems.base import Problem
from harness.rules import Count, Natural, optional


@dataclass(frozen=True)
class MeshSettings(SplitSettings, Float8Settings):
    """How the workers of a mesh split a model, as an algorithm or as an inner step.

    Args:
        mesh: the number of workers along each axis.
        sequence_parallel: whether activations outside of split layers are sharded along the sequence; "auto" for
            wherever the model allows it.
        shard_data: whether the model is sharded along the data axis (FSDP2), and not replicated.
        shard_size: for HSDP, the size of the groups along the data axis within which the model is sharded; the model is
            replicated across groups. 0 shards it along the whole axis.
        prefetch: the number of blocks that FSDP gathers ahead of the running block; 0 for torch's default.
        checkpointing: whether to use activation checkpointing, which repeats collectives too, or the name of a
            selective policy (`parts/fsdp/selective.py`).
        micro_batches: the number of micro-batches of a batch.
        balance: the measure of a layer's cost that is used to balance the stages.
        pipeline_schedule: the order of forward and backward passes.
        context_attention: how attention gets the keys and values of other workers along the context axis.
        expert_dispatch: whether a token is sent once to each host and worker, or once for each of its experts.
        expert_skew: for predictions, the number of tokens of the busiest worker's experts, as a multiple of the mean.
        shard_frozen: whether frozen parameters are sharded too, and so gathered in every pass.
        tensor_overlap: which collectives of tensor parallelism overlap matmuls; see `parts/tensor_parallel/overlap.py`.
        distributed_optimizer: whether the optimizer state is sharded along the data axis (ZeRO-1).
        all_reduce_gradients: whether ZeRO-1 all-reduces whole gradients, and does not reduce-scatter them.
        overlap_gradients: whether replicas all-reduce their gradients during the last backward pass. It applies to
            data and tensor parallelism alone, without FSDP and ZeRO-1.
        master_weights: whether the optimizer updates a float32 copy of 16-bit weights.
        float32_gradients: whether the gradients of 16-bit weights are accumulated and reduced in float32.
        checkpoint_early_stop: whether a recomputation stops once the backward pass has all that it needs.
        fused: whether real workers compile their blocks, and simulated GPUs are timed with fused kernels unless
            `hardware.compute.fused` is set; "partial" times only norms, rotary embeddings and optimizers so.
        float8_cache: whether weights that are not sharded are cast to float8 once for all micro-batches of a step.
    """

    mesh: Mesh
    sequence_parallel: bool | str
    tensor_overlap: Literal["none", "backward", "all"] = optional("none")
    shard_data: bool
    checkpointing: bool | str
    checkpoint_early_stop: bool = optional(True)
    distributed_optimizer: bool = optional(False)
    all_reduce_gradients: bool = optional(False)
    overlap_gradients: bool = optional(False)
    master_weights: bool = optional(False)
    float32_gradients: bool = optional(False)
    fused: bool | str = optional(False)
    micro_batches: Count
    balance: Balance
    pipeline_schedule: PipelineSchedule
    shard_frozen: bool = optional(False)
    shard_size: Natural = optional(0)
    prefetch: Natural = optional(0)
    context_attention: Literal["ring", "all_to_all"] = optional("ring")
    expert_dispatch: Dispatch = optional("per_token")
    expert_skew: Skew = optional(1.0)
    float8_cache: bool = optional(False)

    def __post_init__(self) -> None:
        super().__post_init__()
        prefix = self.setting_names.prefix
        check_checkpointing(self.checkpointing, f"{prefix}.checkpointing")
        setting = self.sequence_parallel
        require(setting in (True, False, "auto"), f"{prefix}.sequence_parallel", "must be true, false or auto", setting)
        require(self.fused in (True, False, "partial"), f"{prefix}.fused", "must be true, false or partial", self.fused)

    @override
    def describe_split(self, num_workers: int) -> Parallelism:
        names = self.setting_names
        sizes = self.mesh.infer_sizes(num_workers, names)
        axes = sizes.list_axes(self.shard_size if self.shard_data else 0, names)
        return Parallelism(axes=axes, names=names, **self.read_settings(MeshSettings))


@dataclass(frozen=True)
class Parallel3D(MeshSettings, ParallelizedAlgorithm):
    """Workers in a mesh of data, tensor and pipeline parallelism.

    Args:
        optimizer: updates the parameters that a worker holds.
        schedule: the learning rate schedule.
        attention_kernel: the default of `hardware.compute.kernels.attention`; None for the GPU's own choice.
    """

    optimizer: Optimizer
    schedule: Schedule
    attention_kernel: Literal["cudnn", "flash", "flash1", "unfused"] | None = optional(None)

    @property
    @override
    def observes_optimizer(self) -> bool:  # type: ignore[override]
        """Whether the model's weights are the optimizer's, and not a copy that is cast or gathered from them."""
        return self.shard_data or not (self.distributed_optimizer or self.master_weights)

    @property
    @override
    def is_sgd(self) -> bool:  # type: ignore[override]
        return not self.float8

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        settings = self.describe_split(worker.num_workers)
        replica = parallelize(self, problem, worker, settings)
        for batch in replica.batches():
            replica.backward(batch)  # all micro-batches, with the messages within layers and between stages
            replica.step()  # average along the data axis, unless FSDP has done so; then clip and update
            replica.observe(batch)
