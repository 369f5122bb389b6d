"""The inner steps of `algorithm/inner`: a group of neighbouring workers trains one replica, as if it were alone.

    twinclock run algorithm=diloco algorithm/inner=fsdp algorithm.inner.num_workers=8

runs FSDP inside each group of 8 workers, and DiLoCo across the groups (Jaghouar et al., arXiv:2412.01152). The result
is the same as if each replica were one worker that trains on the replica's whole batch.
"""

import re
from abc import abstractmethod
from dataclasses import dataclass, fields, replace
from typing import Any, ClassVar, Literal

from typing_extensions import override

from algorithms.base import Axis, Preflight
from algorithms.fsdp import FSDP, Dtype
from algorithms.parallel_3d import Parallel3D
from algorithms.parts.experts.split import Dispatch, Skew
from algorithms.parts.float8.settings import Float8Settings
from algorithms.parts.fsdp.checkpointing import check_checkpointing
from algorithms.parts.optimizers.built_in import PlainSGD
from algorithms.parts.optimizers.schedules import Constant
from algorithms.parts.pipeline.schedules import OneFOneB, PipelineSchedule
from algorithms.parts.replica.checks import check_composition
from algorithms.parts.replica.inner import Inner
from algorithms.parts.replica.replica import Replica
from algorithms.parts.replica.split import SplitReplica
from algorithms.parts.split_models.mesh import Mesh
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.worker import Worker
from harness.errors import UserError, require
from harness.problems.base import Problem
from harness.rules import Count, Natural, optional


@dataclass(frozen=True)
class Group(Inner):
    """A replica that several workers train.

    Args:
        num_workers: the number of workers of one replica, which have neighbouring ranks.
    """

    num_workers: Count

    @abstractmethod
    def _algorithm(self, **shared: Any) -> FSDP | Parallel3D:
        """Return the algorithm of the inner step, built with the settings that the outer algorithm decides."""

    def algorithm(self, outer: GradientAlgorithm) -> FSDP | Parallel3D:
        """Return the algorithm that implements the inner step of this group."""
        shared = {each.name: getattr(outer, each.name) for each in fields(GradientAlgorithm)}
        optimizer = outer.known_settings.optimizer or PlainSGD(0.0)
        return self._algorithm(**shared, optimizer=optimizer, schedule=Constant(0.0, 1.0))

    def in_its_words(self, text: str) -> str:
        """Return an error message of the inner algorithm, with its settings renamed to `algorithm.inner.*`."""
        names = "|".join(each.name for each in fields(self))
        text = re.sub(rf"\balgorithm([./])({names})\b", r"algorithm\1inner\1\2", text)
        text = text.replace(
            "algorithm/inner/pipeline_schedule", "algorithm/pipeline_schedule@algorithm.inner.pipeline_schedule"
        )
        return text.replace("hardware.num_workers", "algorithm.inner.num_workers")

    @override
    def size(self, num_workers: int) -> int:
        size = self.num_workers if num_workers > 1 else 1
        rule = f"must divide hardware.num_workers={num_workers} into replicas"
        require(num_workers % size == 0, "algorithm.inner.num_workers", rule, size)
        return size

    @override
    def axes(self, algorithm: GradientAlgorithm, size: int) -> list[Axis]:
        try:
            return self.algorithm(algorithm).axes(size)
        except UserError as error:
            raise UserError(self.in_its_words(str(error))) from error

    @override
    def preflight(self, algorithm: GradientAlgorithm, problem: Problem, size: int, epochs: float) -> Preflight:
        try:
            step = self.algorithm(algorithm)
            found = step.preflight(problem, size, epochs)
        except UserError as error:
            raise type(error)(self.in_its_words(str(error))) from error
        check_composition(algorithm, problem, found.axes, isinstance(step, Parallel3D) and step.cuts_flat_weights)
        metrics = found.metrics if self.has_stages(algorithm, size) else {}
        return replace(found, metrics=metrics, notes=[*map(self.in_its_words, found.notes)])

    @override
    def replica(
        self, algorithm: GradientAlgorithm, mesh: WorkerMesh, worker: Worker, problem: Problem, steps: bool
    ) -> Replica:
        return SplitReplica(algorithm, mesh, worker, problem, self.algorithm(algorithm).step_in(mesh, worker, problem))

    def _settings(self) -> dict[str, Any]:
        return {name: value for name, value in vars(self).items() if name != "num_workers"}


@dataclass(frozen=True)
class InnerAllReduce(Group):
    """Every worker holds the whole replica, and gradients are averaged by an all-reduce in each step."""

    @override
    def _algorithm(self, **shared: Any) -> Parallel3D:
        unsplit: dict[str, Any] = {
            "sequence_parallel": False,
            "shard_data": False,
            "checkpointing": False,
            "micro_batches": 1,
        }
        return Parallel3D(mesh=Mesh(None, 1, 1), balance="flops", pipeline_schedule=OneFOneB(), **unsplit, **shared)


@dataclass(frozen=True)
class InnerFSDP(Group, Float8Settings):
    """The workers shard the replica by FSDP. See `algorithms.fsdp.FSDP` for the settings."""

    float8_field: ClassVar[str] = "algorithm.inner.float8"

    reshard_after_forward: bool
    shard_size: Natural
    prefetch: Natural
    checkpointing: bool | str
    checkpoint_early_stop: bool
    param_dtype: Dtype | None
    reduce_dtype: Dtype | None
    shard_frozen: bool

    def __post_init__(self) -> None:
        super().__post_init__()
        check_checkpointing(self.checkpointing, "algorithm.inner.checkpointing")

    @override
    def _algorithm(self, **shared: Any) -> FSDP:
        return FSDP(linear_scaling=False, **self._settings(), **shared)


@dataclass(frozen=True)
class InnerParallel3D(Group, Float8Settings):
    """The workers split the replica in a mesh. See `algorithms.parallel_3d.Parallel3D` for the settings."""

    float8_field: ClassVar[str] = "algorithm.inner.float8"

    mesh: Mesh
    sequence_parallel: bool | str
    tensor_overlap: Literal["none", "backward", "all"]
    shard_data: bool
    checkpointing: bool | str
    checkpoint_early_stop: bool
    distributed_optimizer: bool
    master_weights: bool
    float32_gradients: bool
    fused: bool | str
    micro_batches: Count
    balance: Literal["layers", "blocks", "parameters", "flops"]
    pipeline_schedule: PipelineSchedule
    shard_frozen: bool
    context_attention: Literal["ring", "all_to_all"] = optional("ring")
    expert_dispatch: Dispatch = optional("per_token")
    expert_skew: Skew = optional(1.0)
    float8_cache: bool = optional(False)

    @override
    def _algorithm(self, **shared: Any) -> Parallel3D:
        return Parallel3D(**self._settings(), **shared)
