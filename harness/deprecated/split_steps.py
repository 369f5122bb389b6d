"""The functions and methods with which each algorithm used to split its model itself. They now use `parallelize`."""

import re
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import fields
from typing import Any

import torch
from torch import nn
from torch.distributed.fsdp import MixedPrecisionPolicy

from algorithms.base import Axis
from algorithms.fsdp import FSDP, FSDPSettings
from algorithms.model_parallel import ModelParallel
from algorithms.parallel_3d import MeshSettings, Parallel3D
from algorithms.parts.context.split import ContextSplit
from algorithms.parts.experts.split import ExpertSplit
from algorithms.parts.fsdp.checkpointing import checkpoint_blocks_
from algorithms.parts.fsdp.wrapping import Sharding, cast_around_
from algorithms.parts.optimizers.schedules import Constant
from algorithms.parts.parallelize.checks import check_techniques, notes_of_idle_settings
from algorithms.parts.parallelize.settings import Parallelism, optimizer_of
from algorithms.parts.pipeline.held_stages import CutModel, HeldStages
from algorithms.parts.pipeline.micro_batches import micro_batch_sizes
from algorithms.parts.pipeline.schedules import GPipe
from algorithms.parts.pipeline.stages import find_units
from algorithms.parts.split_models.local_parameters import observed_part
from algorithms.parts.split_models.mesh import Mesh
from algorithms.parts.split_models.setting_names import INNER_NAMES
from algorithms.parts.split_models.trace import Trace
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.parts.tensor_parallel.layers import LayerSplit
from algorithms.parts.worker_mesh import WorkerMesh
from algorithms.pipeline import Pipeline
from harness.core.worker import Worker
from harness.deprecated.mesh_shape import Shape
from harness.deprecated.subclasses import defines_member
from harness.problems.base import Problem
from harness.problems.batch import Batch, Samples
from harness.problems.layered import Layered
from harness.state.random_streams import RandomStream

NO_SPLIT = "set algorithm.mesh.context=1"

cuts_flat_weights = property(lambda self: self.describe_split(1).cuts_flat_weights)
micro_batch_size = property(lambda self: self.describe_split(1).micro_batch_size(self))
float8_field = property(lambda self: f"{self.setting_names.prefix}.float8")


def _build_pipeline(algorithm: ModelParallel) -> Pipeline:
    settings = {each.name: getattr(algorithm, each.name) for each in fields(ModelParallel)}
    return Pipeline(micro_batches=1, pipeline_schedule=GPipe(), **settings)


pipeline = property(_build_pipeline)


def axes(self: FSDP | Parallel3D, num_workers: int) -> list[Axis]:
    """Return the mesh of the workers."""
    if not isinstance(self, FSDP):
        return [*Parallel3D.describe_split(self, num_workers).axes]
    size = self.shards(num_workers) if defines_member(type(self), "shards") else shards(self, num_workers)  # type: ignore[attr-defined]
    return [Axis(num_workers // size, alike=True, name="replicate"), Axis(size, alike=True, name="shard")]


def shards(self: FSDP, num_workers: int) -> int:
    """Return the number of workers that shard a model."""
    return FSDP.describe_split(self, num_workers).num_shards


def sharded(self: FSDP, model: nn.Sequential, worker: Worker) -> nn.Module:
    """Return an `nn.Sequential` with its layers sharded, for a custom training loop."""
    grouped = nn.Sequential(*find_units(model))
    mesh = WorkerMesh(axes(self, worker.num_workers), worker.rank)
    names = ("replicate", "shard") if mesh.size("replicate") > 1 else ("shard",)
    dtypes = {"param_dtype": self.param_dtype, "reduce_dtype": self.reduce_dtype}
    if self.param_dtype:
        cast_around_(grouped, getattr(torch, self.param_dtype), next(model.parameters()).dtype)
    if self.checkpointing:
        checkpoint_blocks_([*grouped], Trace(), self.checkpointing, self.checkpoint_early_stop)
    sharding = Sharding(
        mesh.device_mesh(worker.device, *names),
        reshard=self.reshard_after_forward,
        paths_differ=False,
        shard_frozen=self.shard_frozen,
        policy=MixedPrecisionPolicy(**{name: getattr(torch, dtype) for name, dtype in dtypes.items() if dtype}),
        prefetch=self.prefetch,
    )
    sharding.apply_(grouped, [*grouped])
    return grouped


def _list_later_changes(split: Any) -> list[Callable[[nn.Module, nn.Module | None], None]]:
    """Return the list of functions that a `LayerSplit` applies to a model and its held modules after splitting it."""
    if "_then" not in vars(split):
        split_layers_ = split.split_

        def split_and_change_(model: nn.Module, parameters: Sequence[Any] = (), held: nn.Module | None = None) -> None:
            split_layers_(model, parameters, held)
            for change in split._then:
                change(model, held)

        vars(split).update(_then=[], split_=split_and_change_)
    return split._then


then = property(_list_later_changes)


def first_forward(self: Any) -> AbstractContextManager[None]:
    """Return the context in which `ShardedParameters` measure the activations of a batch's first forward pass."""
    return nullcontext() if self._footprint is None else self._footprint.forward(self._root.parameters())


def _describe_shape(algorithm: Parallel3D, shape: Shape) -> Parallelism:
    """Describe an algorithm by its fields alone, since it may be a copy of an earlier `parallel_3d.py`."""
    names = {each.name for each in fields(MeshSettings)} & {each.name for each in fields(Parallelism)}
    settings = {name: value for name, value in vars(algorithm).items() if name in names}
    settings["mesh"] = Mesh(**shape.sizes)
    return Parallelism(axes=shape.axes(), **settings)


def uses_sequence_parallel(self: Parallel3D, problem: Problem, shape: Shape) -> bool:
    """Return whether activations are sharded along the sequence dimension."""
    return _describe_shape(self, shape).uses_sequence_parallel(problem)


def pieces(self: Parallel3D, shape: Shape) -> int:
    """Return the number of chunks in which tensor-parallel collectives overlap matmuls; 0 for no overlap."""
    return _describe_shape(self, shape).overlap_pieces


def check_mesh(algorithm: Parallel3D, problem: Problem, shape: Shape) -> list[str]:
    """Refuse a model that an axis cannot split, and return warnings."""
    return check_techniques(algorithm, problem, _describe_shape(algorithm, shape))


def without_effect(algorithm: Parallel3D, problem: Problem, shape: Shape) -> list[str]:
    """Return warnings about settings that have no effect."""
    return notes_of_idle_settings(algorithm, problem, _describe_shape(algorithm, shape))


def algorithm_of_group(self: Any, outer: GradientAlgorithm) -> FSDP | Parallel3D:
    """Return the algorithm that takes the same step as an inner step."""
    shared = {each.name: getattr(outer, each.name) for each in fields(GradientAlgorithm)}
    shared |= {"optimizer": optimizer_of(outer), "schedule": Constant(0.0, 1.0)}
    if isinstance(self, FSDPSettings):
        return FSDP(linear_scaling=False, **self.read_settings(FSDPSettings), **shared)
    settings = vars(self.describe_split(1)) | vars(self)
    own = {each.name: settings[each.name] for each in fields(MeshSettings) if each.name in settings}
    return Parallel3D(**own, **shared)


def in_its_words(self: Any, text: str) -> str:
    """Return a message of an algorithm, with the names that its settings have in an inner step."""
    names = "|".join(each.name for each in fields(self))
    text = re.sub(rf"\balgorithm([./])({names})\b", r"algorithm\1inner\1\2", text)
    text = text.replace("algorithm/inner/pipeline_schedule", INNER_NAMES.pipeline_schedule)
    return text.replace("hardware.num_workers", INNER_NAMES.num_workers)


def hold_stages(
    problem: Layered,
    worker: Worker,
    balance: str,
    samples: int,
    num_stages: int,
    numbers: Sequence[int],
    layers: LayerSplit | None = None,
    autocast: str | None = None,
    plain_sgd: bool = True,
    wrapped: Callable[[nn.Sequential], nn.Sequential] | None = None,
    experts: ExpertSplit | None = None,
    context: ContextSplit | None = None,
) -> HeldStages:
    """Build the model, cut it into stages, and split and wrap this worker's stages; see `CutModel`."""
    cut = CutModel(
        problem, worker, balance=balance, samples=samples, num_stages=num_stages, numbers=numbers, autocast=autocast
    )
    with worker.clock.paused():
        for split in (experts, layers):
            if split:
                split.split_(cut.model, cut.slots, nn.ModuleList(cut.stages.values()))
        if context:
            context.split_(cut.model)
        part = observed_part(cut.parameters, worker)
        if wrapped:
            cut.stages = {number: wrapped(stage) for number, stage in cut.stages.items()}
        cut_positions = context.local_output if context else None
        return cut.fill_stages_(plain_sgd=plain_sgd, part=part, layers=layers, cut_positions=cut_positions)


def cut_batch(problem: Problem, batch: Samples, most: int) -> Sequence[Samples]:
    """Split a batch into up to `most` micro-batches. Inputs and targets are read once for the whole batch."""
    count = len(micro_batch_sizes(problem, len(batch), most))
    if count < 2:
        return [batch] * count
    if isinstance(problem, Layered) and not problem.has_own_loss:
        batch = Batch(problem, problem.rows_of(batch), len(batch))
    return batch.tensor_split(count)


def stream_of_tensor_group(problem: Problem, worker: Worker, degree: int) -> AbstractContextManager[None]:
    """Return a context in which the ranks that split one batch's layers or sequences share one random stream."""
    return problem.traits.drawing_from(RandomStream.of_rank(worker.seed, worker.rank // degree))
