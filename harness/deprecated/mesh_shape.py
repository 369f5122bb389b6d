"""The earlier forms of a mesh. Today `MeshSizes` has its sizes, and `WorkerMesh` its ranks and process groups."""

from dataclasses import asdict
from typing import NamedTuple, Self

import torch.distributed as dist

from algorithms.parts.split_models.mesh import Mesh, MeshSizes
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.declarations.preflight import Axis
from harness.core.worker import Worker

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

    def _replace(self, **sizes: int) -> Shape:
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

    def coordinates(self, rank: int) -> Shape:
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
        return MeshSizes(**self.sizes).list_axes()

    def _mesh(self, axis: str, rank: int) -> WorkerMesh:
        mesh = WorkerMesh(self.axes(), rank)
        return mesh.of_experts(self.expert) if axis == "expert" else mesh


def shape(self: Mesh, num_workers: int) -> Shape:
    """Return the shape of a mesh with these workers."""
    return Shape(**asdict(self.infer_sizes(num_workers)))


def longer(self: Mesh, shape: Shape, axis: str, size: int) -> str:
    """Return the command-line overrides that give one axis of a mesh a larger size."""
    return self.format_overrides(MeshSizes(**shape.sizes | {axis: size}))


class Groups(NamedTuple):
    """The process groups across which one model is split. Optimizers of shards take it in place of a `WorkerMesh`."""

    tensor: dist.ProcessGroup | None = None
    shard: dist.ProcessGroup | None = None
    pipeline: dist.ProcessGroup | None = None

    def group_or_none(self, name: str) -> dist.ProcessGroup | None:
        """Return the group of an axis; None if the model is not split that way."""
        return getattr(self, name)


def world_group(worker: Worker) -> dist.ProcessGroup | None:
    """Return the group of all workers; None for a single one."""
    return dist.group.WORLD if worker.num_workers > 1 else None
