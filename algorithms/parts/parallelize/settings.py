"""How a model is split: the one description that `parallelize`, its checks and the advice on memory read."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass, fields
from functools import cached_property
from math import ceil, prod
from typing import Any

from algorithms.base import Axis
from algorithms.parts.context.checks import allows_both
from algorithms.parts.experts.split import Dispatch
from algorithms.parts.float8.recipes import ScalingRecipe, recipe_of
from algorithms.parts.optimizers.built_in import Optimizer, PlainSGD
from algorithms.parts.pipeline.schedules import PipelineSchedule
from algorithms.parts.split_models.master_parameters import Precision
from algorithms.parts.split_models.mesh import Mesh, MeshSizes
from algorithms.parts.split_models.setting_names import ALGORITHM_NAMES, NamedSettings, SettingNames
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.parts.tensor_parallel.overlap import PIECES
from algorithms.parts.tensor_parallel.plan import allows_sequence_parallel
from harness.problems.base import Problem

SHARD_AXES = ("shard", "data", "context")  # FSDP shards a model along all of these axes that a mesh has


@dataclass(frozen=True, kw_only=True)
class Parallelism:
    """How a given number of workers split one model. By default no technique is used.

    The fields that are not listed here are the settings of the same names in `fsdp.py` and `parallel_3d.py`.

    Args:
        axes: the mesh of the workers, outermost first. The axes may be "pipeline", "replicate" (the groups of HSDP),
            "shard" or "data", "context" and "tensor".
        names: the names of the settings in messages.
        mesh: the algorithm's setting `mesh`, from which the axes come. With it, an axis of size 1 leaves its technique
            out. It is None for an algorithm of one technique, which applies the technique on a single worker too.
        pipeline_schedule: the order of passes; None if the algorithm has no setting `micro_batches`.
    """

    axes: Sequence[Axis]
    names: SettingNames = ALGORITHM_NAMES
    mesh: Mesh | None = None

    pipeline_schedule: PipelineSchedule | None = None
    micro_batches: int = 1
    balance: str = "flops"

    expert_dispatch: Dispatch = "per_token"
    expert_skew: float = 1.0
    sequence_parallel: bool | str = False
    tensor_overlap: str = "none"
    context_attention: str = "ring"

    float8: bool | str = False
    float8_skip: Sequence[str] = ()
    float8_cache: bool = False

    fused: bool | str = False
    checkpointing: bool | str = False
    checkpoint_early_stop: bool = True

    shard_data: bool = False
    shard_size: int = 0
    shard_frozen: bool = False
    reshard_after_forward: bool = True
    prefetch: int = 0
    min_block_parameters: int = 0
    param_dtype: str | None = None
    reduce_dtype: str | None = None

    distributed_optimizer: bool = False
    all_reduce_gradients: bool = False
    overlap_gradients: bool = False
    master_weights: bool = False
    float32_gradients: bool = False

    @cached_property
    def sizes(self) -> MeshSizes:
        """The number of workers along each axis. Here `data` counts all workers that have batches of their own."""
        has_workers = any(axis.size > 1 for axis in self.axes)
        return MeshSizes(
            tensor=self.count_workers_along("tensor"),
            data=prod(self.count_workers_along(name) for name in ("replicate", "shard", "data")),
            pipeline=self.count_workers_along("pipeline"),
            context=self.count_workers_along("context"),
            expert=self.mesh.expert if self.mesh and has_workers else 1,
        )

    @property
    def uses_fsdp(self) -> bool:
        """Whether FSDP is applied to the model."""
        return self.shard_data and (self.mesh is None or self.sizes.replicas > 1)

    @property
    def needs_blocks(self) -> bool:
        """Whether a technique is used that works block by block."""
        return self.uses_fsdp or bool(self.checkpointing)

    @property
    def num_shards(self) -> int:
        """The number of workers among which FSDP or the distributed optimizer divides a parameter."""
        is_divided = self.shard_data or self.distributed_optimizer
        return self.sizes.replicas // self.count_workers_along("replicate") if is_divided else 1

    @property
    def cuts_flat_weights(self) -> bool:
        """Whether the optimizer gets a range of a worker's flat weights, which may end inside a parameter."""
        return self.distributed_optimizer and not self.shard_data

    @property
    def precision(self) -> Precision:
        """Which tensors of a 16-bit model are kept in float32."""
        return Precision(self.master_weights, self.float32_gradients)

    @property
    def float8_recipe(self) -> ScalingRecipe | None:
        """The float8 recipe that `float8` names; None without float8."""
        return recipe_of(self.float8)

    @property
    def overlap_pieces(self) -> int:
        """The number of chunks in which tensor-parallel collectives overlap matmuls; 0 for no overlap."""
        schedule = self.pipeline_schedule
        delays_weights = self.sizes.pipeline > 1 and schedule and schedule.delays_weights
        if self.tensor_overlap == "none" or delays_weights:
            return 0
        return PIECES if self.tensor_overlap == "all" else 1

    def count_workers_along(self, name: str) -> int:
        """Return the number of workers along an axis; 1 if there is no such axis."""
        return next((axis.size for axis in self.axes if axis.name == name), 1)

    def name_size_setting(self, name: str) -> str:
        """Return the setting that gives the number of workers along an axis."""
        return f"{self.names.prefix}.mesh.{name}" if self.mesh else self.names.num_workers

    def uses_axis(self, name: str) -> bool:
        """Return whether the technique of an axis is applied to the model."""
        return any(axis.name == name and (axis.size > 1 or self.mesh is None) for axis in self.axes)

    def uses_sequence_parallel(self, problem: Problem) -> bool:
        """Return whether activations are sharded along the sequence dimension."""
        return choose_sequence_parallel(self.sequence_parallel, problem, self.sizes)

    @property
    def may_overlap_gradients(self) -> bool:
        """Whether `overlap_gradients` is set, and applies to this layout."""
        sizes = self.sizes
        is_replicated = sizes.data > 1 and not (self.shard_data or self.distributed_optimizer)
        return self.overlap_gradients and is_replicated and sizes.pipeline == sizes.context == sizes.expert == 1

    def overlaps_gradients(self, problem: Problem) -> bool:
        """Return whether replicas sum their gradients during the backward pass."""
        return self.may_overlap_gradients and not (problem.traits.differentiates or problem.traits.revisited)

    def micro_batch_size(self, algorithm: GradientAlgorithm) -> int:
        """Return the number of samples in the largest micro-batch."""
        return ceil(algorithm.batch_size / (algorithm.accumulate * self.micro_batches))


class SplitSettings(NamedSettings, ABC):
    """The settings of an algorithm or an inner step that splits its model with `parallelize`."""

    @abstractmethod
    def describe_split(self, num_workers: int) -> Parallelism:
        """Return how this number of workers splits one model. A single worker is always accepted.

        Raises:
            UserError: if the number of workers does not fit the settings.
        """

    def read_settings(self, declaring: type) -> dict[str, Any]:
        """Return the values of the fields that the dataclass `declaring` has in common with `Parallelism`."""
        common = {field.name for field in fields(declaring)} & {field.name for field in fields(Parallelism)}
        return {name: getattr(self, name) for name in common}


def choose_sequence_parallel(setting: bool | str, problem: Problem, sizes: MeshSizes) -> bool:
    """Return the value of the setting `sequence_parallel`, where "auto" is true if the model allows it."""
    if setting != "auto":
        return bool(setting)
    return sizes.tensor > 1 and allows_sequence_parallel(problem, sizes.tensor) and allows_both(problem, sizes)


def optimizer_of(algorithm: GradientAlgorithm) -> Optimizer:
    """Return an algorithm's optimizer, which is plain SGD if it has no such setting."""
    return algorithm.step_settings.optimizer or PlainSGD(0.0)
