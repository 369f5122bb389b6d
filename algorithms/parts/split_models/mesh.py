"""The mesh of tensor, context, data and pipeline parallel workers, numbered as in Megatron-LM.

    rank = ((pipeline * D + data) * C + context) * T + tensor

T workers split layers, C split sequences, and D split batches. Expert layers regroup the T * C * D workers of a stage:
E neighbouring ranks divide the experts (`WorkerMesh.of_experts`).

Neighbours communicate most (Narayanan et al., SC 2021, section 3). Workers that split layers exchange activations
several times a layer, and should be on one machine. Workers that split a batch exchange gradients once a step. Stages
of a pipeline exchange activations once a micro-batch, with one neighbour each, and may be far apart.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from math import prod
from typing import NamedTuple, Self

import torch
import torch.distributed as dist
from torch.distributed.device_mesh import DeviceMesh

from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.contract.preflight import Axis
from harness.environment.torch_private import _disable_current_modes
from harness.errors import UserError
from harness.rules import Component, Count, optional

AXES = ("tensor", "data", "pipeline", "context", "expert")


class _Sizes(NamedTuple):
    tensor: int
    data: int
    pipeline: int


class Shape(_Sizes):
    """The number of workers along each axis of the mesh. `expert` divides a stage's workers, and adds no workers.

    As a tuple, a shape is (tensor, data, pipeline), which users' algorithms unpack. `context` and `expert` are only
    attributes.

    >>> tensor, data, pipeline = Shape(2, 3, 4, context=2)
    """

    context: int
    expert: int

    def __new__(cls, tensor: int, data: int, pipeline: int, context: int = 1, expert: int = 1) -> Self:
        """Return the shape with these sizes."""
        shape = super().__new__(cls, tensor, data, pipeline)
        shape.context = context
        shape.expert = expert
        return shape

    def __eq__(self, other: object) -> bool:
        return self.sizes == other.sizes if isinstance(other, Shape) else super().__eq__(other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = _Sizes.__hash__

    def __repr__(self) -> str:
        return f"Shape({', '.join(f'{axis}={size}' for axis, size in self.sizes.items())})"

    def _replace(self, **sizes: int) -> "Shape":
        return Shape(**self.sizes | sizes)

    @property
    def sizes(self) -> dict[str, int]:
        """The sizes of all five axes, by name."""
        return {axis: getattr(self, axis) for axis in AXES}

    @property
    def num_workers(self) -> int:
        """The number of workers of the mesh."""
        return self.stage_size * self.pipeline

    @property
    def stage_size(self) -> int:
        """The number of workers that hold the same layers."""
        return self.tensor * self.replicas

    @property
    def replicas(self) -> int:
        """The number of workers that hold the same parameters, or shard them by FSDP or ZeRO-1."""
        return self.context * self.data

    def coordinates(self, rank: int) -> "Shape":
        """Return a worker's coordinate along each axis, from 0.

        >>> Shape(tensor=2, data=3, pipeline=2).coordinates(7)
        Shape(tensor=1, data=0, pipeline=1, context=0, expert=0)
        """
        return Shape(*(self._mesh(axis, rank).index(axis) for axis in AXES))

    def along(self, axis: str, rank: int) -> list[int]:
        """Return the ranks that differ from `rank` only in their coordinate along `axis`, in order.

        >>> Shape(tensor=2, data=3, pipeline=2).along("data", 7)
        [7, 9, 11]
        """
        return self._mesh(axis, rank).ranks(axis)

    def group(self, axis: str, rank: int) -> dist.ProcessGroup | None:
        """Return a worker's process group along an axis; None if the axis has size 1. Only members create it."""
        return self._mesh(axis, rank).group_or_none(axis)

    def axes(self) -> list[Axis]:
        """Return the axes of the mesh, outermost first."""
        context = Axis(self.context, alike=True, own_batches=False, name="context", continues=True)
        return [
            Axis(self.pipeline, own_batches=False, name="pipeline"),
            Axis(self.data, alike=True, name="data"),
            *([context] if self.context > 1 else []),
            Axis(self.tensor, alike=True, own_batches=False, name="tensor"),
        ]

    def _mesh(self, axis: str, rank: int) -> WorkerMesh:
        mesh = WorkerMesh(self.axes(), rank)
        return mesh.of_experts(self.expert) if axis == "expert" else mesh


@dataclass(frozen=True)
class Mesh(Component):
    """The number of workers along each axis. One of `data`, `tensor` and `pipeline` may be null, and is inferred.

    Args:
        data: the number of workers that train on batches of their own.
        tensor: the number of workers that split layers.
        pipeline: the number of workers that hold stages of layers.
        context: the number of workers that split each sequence.
        expert: the number of workers that divide the experts of a layer, a divisor of data x context x tensor.
    """

    data: Count | None
    tensor: Count | None
    pipeline: Count | None
    context: Count = optional(1)
    expert: Count = optional(1)

    def __post_init__(self) -> None:
        super().__post_init__()
        if list(self._factors.values()).count(None) > 1:
            rule = "must leave at most one of data, tensor and pipeline null"
            raise UserError(f"algorithm.mesh {rule}, got {_shown(self._factors)}")

    @property
    def _factors(self) -> dict[str, int | None]:
        """The sizes whose product is the number of workers."""
        sizes = {"data": self.data, "tensor": self.tensor, "pipeline": self.pipeline}
        return sizes | ({"context": self.context} if self.context > 1 else {})

    def shape(self, num_workers: int) -> Shape:
        """Return the shape of the mesh with these workers. A single worker is always accepted.

        Raises:
            UserError: if the number of workers does not fit the mesh.
        """
        if num_workers == 1:
            return Shape(1, 1, 1)
        given = self._factors
        product = prod(size for size in given.values() if size is not None)
        rest, over = divmod(num_workers, product)
        open_ended = None in given.values()
        if over or not (open_ended or num_workers == product):
            rule = f"must multiply to {'a divisor of ' if open_ended else ''}hardware.num_workers={num_workers}"
            fewest = max(1, rest) * product if open_ended else product
            raise UserError(f"algorithm.mesh {rule}, got {_shown(given)}: set hardware.num_workers={fewest}")
        shape = Shape(**{name: rest if size is None else size for name, size in given.items()}, expert=self.expert)
        if shape.stage_size % self.expert:
            rule = f"must divide the {shape.stage_size} workers that hold the same layers (data x context x tensor)"
            fewer = max(size for size in range(1, self.expert) if shape.stage_size % size == 0)
            raise UserError(f"algorithm.mesh.expert {rule}, got {self.expert}: set algorithm.mesh.expert={fewer}")
        return shape

    def longer(self, shape: Shape, axis: str, size: int) -> str:
        """Return the command-line overrides that give one axis of the mesh a larger size."""
        longer = shape._replace(**{axis: size})
        mesh = {f"algorithm.mesh.{name}={value}" for name, value in longer.sizes.items() if name != "data"}
        given = {f"algorithm.mesh.{name}={value}" for name, value in vars(self).items()}
        data = [] if self.data is None else [f"algorithm.mesh.data={longer.data}"]
        return " ".join([f"hardware.num_workers={longer.num_workers}", *sorted({*mesh, *data} - given)])


def _shown(sizes: Mapping[str, int | None]) -> str:
    """Return the mesh as a user types it."""
    return "{" + ", ".join(f"{name}: {'null' if size is None else size}" for name, size in sizes.items()) + "}"


def mesh_of(group: dist.ProcessGroup, device: torch.device) -> DeviceMesh:
    """Return a `DeviceMesh` of the workers of a process group."""
    with _disable_current_modes():  # a mesh reads the values of its ranks, which fake tensors lack
        return DeviceMesh.from_group(group, device.type)
