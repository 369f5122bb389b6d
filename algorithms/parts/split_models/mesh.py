"""The mesh of tensor, data and pipeline parallel workers, numbered as in Megatron-LM.

    rank = (pipeline * D + data) * T + tensor        of T workers that split layers, D that split batches

Neighbours communicate most (Narayanan et al., SC 2021, section 3). Workers that split layers exchange activations
several times a layer, and should be on one machine. Workers that split a batch exchange gradients once a step. Stages
of a pipeline exchange activations once a micro-batch, with one neighbour each, and may be far apart.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from math import prod
from typing import NamedTuple

import torch
import torch.distributed as dist
from torch.distributed.device_mesh import DeviceMesh

from algorithms.parts.split_models.worker_mesh import WorkerMesh
from harness.core.contract.preflight import Axis
from harness.environment.torch_private import _disable_current_modes
from harness.errors import UserError
from harness.rules import Component, Count


class Shape(NamedTuple):
    """The number of workers along each axis, beginning with the axis of neighbouring ranks."""

    tensor: int
    data: int
    pipeline: int

    def coordinates(self, rank: int) -> "Shape":
        """Return a worker's coordinate along each axis, from 0.

        >>> Shape(tensor=2, data=3, pipeline=2).coordinates(7)
        Shape(tensor=1, data=0, pipeline=1)
        """
        return Shape(rank % self.tensor, rank // self.tensor % self.data, rank // (self.tensor * self.data))

    def along(self, axis: str, rank: int) -> list[int]:
        """Return the workers that differ from one only in their coordinate along an axis, in order.

        >>> Shape(tensor=2, data=3, pipeline=2).along("data", 7)
        [7, 9, 11]
        """
        return WorkerMesh(self.axes(), rank).ranks(axis)

    def group(self, axis: str, rank: int) -> dist.ProcessGroup | None:
        """Return the process group of a worker along an axis; None if it is alone. Only its members make it."""
        return WorkerMesh(self.axes(), rank).group_or_none(axis)

    def axes(self) -> list[Axis]:
        """Return the axes of the mesh, outermost first."""
        return [
            Axis(self.pipeline, own_batches=False, name="pipeline"),
            Axis(self.data, alike=True, name="data"),
            Axis(self.tensor, alike=True, own_batches=False, name="tensor"),
        ]


@dataclass(frozen=True)
class Mesh(Component):
    """The number of workers along each axis. One may be null, and is then inferred from the number of workers.

    Args:
        data: the number of workers that train on batches of their own.
        tensor: the number of workers that split layers.
        pipeline: the number of workers that hold stages of layers.
    """

    data: Count | None
    tensor: Count | None
    pipeline: Count | None

    def __post_init__(self) -> None:
        super().__post_init__()
        sizes = vars(self)
        if list(sizes.values()).count(None) > 1:
            rule = "must leave at most one of data, tensor and pipeline null"
            raise UserError(f"algorithm.mesh {rule}, got {_shown(sizes)}")

    def shape(self, num_workers: int) -> Shape:
        """Return the shape of the mesh with these workers. A single worker is always accepted.

        Raises:
            UserError: if they do not fill the mesh.
        """
        if num_workers == 1:
            return Shape(1, 1, 1)
        given = vars(self)
        product = prod(size for size in given.values() if size is not None)
        rest, over = divmod(num_workers, product)
        open_ended = None in given.values()
        if over or not (open_ended or num_workers == product):
            rule = f"must multiply to {'a divisor of ' * open_ended}hardware.num_workers={num_workers}"
            fewest = max(1, rest) * product if open_ended else product
            raise UserError(f"algorithm.mesh {rule}, got {_shown(given)}: set hardware.num_workers={fewest}")
        return Shape(**{name: rest if size is None else size for name, size in given.items()})

    def longer(self, shape: Shape, axis: str, size: int) -> str:
        """Return the command-line overrides that give one axis of the mesh a larger size."""
        longer = shape._replace(**{axis: size})
        mesh = {f"algorithm.mesh.{name}={getattr(longer, name)}" for name in ("tensor", "pipeline")}
        given = {f"algorithm.mesh.{name}={value}" for name, value in vars(self).items()}
        data = [] if self.data is None else [f"algorithm.mesh.data={longer.data}"]
        return " ".join([f"hardware.num_workers={prod(longer)}", *sorted({*mesh, *data} - given)])


def _shown(sizes: Mapping[str, int | None]) -> str:
    """Return the mesh as a user types it."""
    return "{" + ", ".join(f"{name}: {'null' if size is None else size}" for name, size in sizes.items()) + "}"


def mesh_of(group: dist.ProcessGroup, device: torch.device) -> DeviceMesh:
    """Return torch's mesh of the workers of a group."""
    with _disable_current_modes():  # a mesh reads the values of its ranks, which fake tensors lack
        return DeviceMesh.from_group(group, device.type)
