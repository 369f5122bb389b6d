"""The inner steps of `algorithm/inner`: a group of neighbouring workers trains one replica, as if it were alone.

    twinclock run algorithm=diloco algorithm/inner=fsdp algorithm.inner.num_workers=8

runs FSDP inside each group of 8 workers, and DiLoCo across the groups (Jaghouar et al., arXiv:2412.01152). The result
is the same as if each replica were one worker that trains on the replica's whole batch.
"""

# mypy does not see that `optional` settings are keyword-only, so that required ones may follow them.
# mypy: disable-error-code="misc"

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import ClassVar, override

from algorithms.base import Axis, Preflight
from algorithms.fsdp import FSDPSettings
from algorithms.parallel_3d import MeshSettings
from algorithms.parts.advice.memory import suggest_larger_replicas
from algorithms.parts.combining.rules import Combining
from algorithms.parts.compression.compressor import Compression
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.parallelize.checks import check_parallelism
from algorithms.parts.parallelize.memory import find_split_savings
from algorithms.parts.parallelize.parallelize import parallelize
from algorithms.parts.parallelize.settings import Parallelism, SplitSettings
from algorithms.parts.pipeline.schedules import OneFOneB
from algorithms.parts.replica.inner import Inner
from algorithms.parts.replica.replica import Replica
from algorithms.parts.replica.split import SplitReplica
from algorithms.parts.servers.algorithm import ServerAlgorithm
from algorithms.parts.servers.reducing_replica import ReducingReplica
from algorithms.parts.split_models.mesh import Mesh
from algorithms.parts.split_models.setting_names import INNER_NAMES, SettingNames
from algorithms.parts.split_models.trace import trace_of
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.declarations.memory_use import MemoryUse, Saving
from harness.core.worker import Worker
from harness.errors import UserError, require
from harness.problems.base import Problem
from harness.problems.outline import tied_names, whole_layout
from harness.rules import Count, hints_of


@dataclass(frozen=True)
class MultiWorkerInner(Inner, SplitSettings):
    """A replica that several workers train.

    Args:
        num_workers: the number of workers of one replica, which have neighbouring ranks.
    """

    setting_names: ClassVar[SettingNames] = INNER_NAMES

    num_workers: Count

    @override
    def size(self, num_workers: int) -> int:
        size = self.num_workers if num_workers > 1 else 1  # a run on a single worker has one replica of one worker
        rule = f"must divide hardware.num_workers={num_workers} into replicas"
        require(num_workers % size == 0, "algorithm.inner.num_workers", rule, size)
        return size

    @override
    def axes(self, algorithm: GradientAlgorithm, size: int) -> list[Axis]:
        return list(self.describe_split(size).axes)

    @override
    def preflight(self, algorithm: GradientAlgorithm, problem: Problem, size: int, epochs: float) -> Preflight:
        settings = self.describe_split(size)
        preflight = check_parallelism(algorithm, problem, settings)
        _check_composition(algorithm, problem, settings.axes, settings.cuts_flat_weights)
        is_pipeline = self.has_stages(algorithm, size)  # only a pipeline reports metrics, such as its bubble fraction
        return preflight if is_pipeline else replace(preflight, metrics={})

    @override
    def replica(
        self, algorithm: GradientAlgorithm, mesh: WorkerMesh, worker: Worker, problem: Problem, steps: bool
    ) -> Replica:
        settings = self.describe_split(self.size(worker.num_workers))
        return parallelize(algorithm, problem, worker, settings, mesh=mesh, replica_class=SplitReplica)

    def suggest_savings(self, problem: Problem, num_workers: int, batch_size: int, use: MemoryUse) -> list[Saving]:
        """Return settings of this inner step that save memory, given the number of all workers."""
        size = self.size(num_workers)
        split_savings = find_split_savings(self, problem, size, batch_size, use)
        size_setting = self.setting_names.num_workers  # leave out the savings that change the size of a replica
        savings = [saving for saving in split_savings if size_setting not in saving.typed]
        settings = self.describe_split(size)
        if settings.uses_axis("shard") and not settings.shard_size:  # more workers in a replica mean smaller shards
            savings += suggest_larger_replicas(num_workers, size, use)
        return savings


def _require_settings[Class: type](*names: str) -> Callable[[Class], Class]:
    """Return a class decorator that makes these inherited `optional` settings required.

    An optional setting at its default is left out of `pair_id`, the hash that identifies a run. A required one is not.
    """

    def remove_defaults(cls: Class) -> Class:
        cls.__annotations__ = {name: hints_of(cls)[name] for name in names}  # redeclares the fields, without defaults
        return cls

    return remove_defaults


@dataclass(frozen=True)
class InnerAllReduce(MultiWorkerInner):
    """Every worker holds the whole replica, and gradients are averaged by an all-reduce in each step."""

    has_whole_models: ClassVar[bool] = True

    @override
    def replica(
        self, algorithm: GradientAlgorithm, mesh: WorkerMesh, worker: Worker, problem: Problem, steps: bool
    ) -> Replica:
        if isinstance(algorithm, ServerAlgorithm) and algorithm.push_buckets > 1:  # pushes begin during `backward`
            rule = "must be 1 with algorithm/inner=all_reduce, unless the algorithm builds its replica with steps=False"
            require(not steps, "algorithm.push_buckets", rule, algorithm.push_buckets)
            return ReducingReplica(algorithm, mesh, worker, problem)
        return super().replica(algorithm, mesh, worker, problem, steps)

    @override
    def describe_split(self, num_workers: int) -> Parallelism:
        mesh = Mesh(data=None, tensor=1, pipeline=1)
        axes = mesh.infer_sizes(num_workers).list_axes()
        return Parallelism(axes=axes, names=self.setting_names, mesh=mesh, pipeline_schedule=OneFOneB())

    @override
    def suggest_savings(self, problem: Problem, num_workers: int, batch_size: int, use: MemoryUse) -> list[Saving]:
        return suggest_larger_replicas(num_workers, shards=1, use=use, option="algorithm/inner=fsdp")


@dataclass(frozen=True)
@_require_settings("checkpoint_early_stop", "shard_frozen")
class InnerFSDP(FSDPSettings, MultiWorkerInner):
    """The workers shard the replica by FSDP."""


@dataclass(frozen=True)
@_require_settings(
    "tensor_overlap",
    "checkpoint_early_stop",
    "distributed_optimizer",
    "master_weights",
    "float32_gradients",
    "fused",
    "shard_frozen",
)
class InnerParallel3D(MeshSettings, MultiWorkerInner):
    """The workers split the replica in a mesh."""

    def __post_init__(self) -> None:
        super().__post_init__()
        rule = "must be one of layers, blocks, parameters, flops"  # measuring would need servers to take part too
        require(self.balance != "measured", "algorithm.inner.balance", rule, self.balance)


def _check_composition(algorithm: GradientAlgorithm, problem: Problem, axes: Sequence[Axis], cuts_flat: bool) -> None:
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
