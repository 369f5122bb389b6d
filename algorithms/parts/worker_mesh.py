"""The workers of a run as a mesh with named axes, and the process groups along them.

The axes come from `Preflight`, outermost first, so workers along the last axis have neighbouring ranks. DiLoCo over
FSDP on 2 x 3 workers has the axes "replica" and "shard":

                 shard 0  shard 1  shard 2
    replica 0       0        1        2          all-gather and reduce-scatter along a row, in every step
    replica 1       3        4        5          average along a column, once a period

Unlike torch's `DeviceMesh`, this mesh can leave out servers, since only the members of a group create the group.
"""

from collections.abc import Sequence
from itertools import chain
from math import prod
from typing import cast

import torch
import torch.distributed as dist
from torch.distributed.device_mesh import DeviceMesh

from harness.core.declarations.preflight import Axis
from harness.environment.torch_private import _disable_current_modes, preload

preload("torch._subclasses.schema_check_mode")  # otherwise _disable_current_modes imports it in the timed run


class WorkerMesh:
    """One worker's view of the mesh. An axis that the mesh does not have counts as one of size 1.

    Args:
        has_one_model: whether the gradients of all replicas are averaged, as by synchronous parameter servers.

    >>> mesh = WorkerMesh([Axis(2, name="replica"), Axis(3, name="shard")], rank=4)
    >>> mesh.index("replica"), mesh.ranks("replica"), mesh.ranks("shard"), mesh.size("pipeline")
    (1, [1, 4], [3, 4, 5], 1)
    """

    def __init__(self, axes: Sequence[Axis], rank: int, has_one_model: bool = False) -> None:
        self.axes = axes
        self.rank = rank
        self._averaged = [axis.name for axis in axes if axis.own_batches and (has_one_model or axis.name != "replica")]
        self._sizes = {axis.name: axis.size for axis in axes}
        sizes = [axis.size for axis in axes]
        self._strides = {axis.name: prod(sizes[index + 1 :]) for index, axis in enumerate(axes)}
        self._groups: dict[tuple[int, ...], dist.ProcessGroup] = {}

    def size(self, name: str) -> int:
        """Return the number of workers along an axis."""
        return self._sizes.get(name, 1)

    def index(self, name: str) -> int:
        """Return this worker's coordinate along an axis, from 0."""
        return self.rank // self._strides.get(name, 1) % self.size(name)

    def ranks(self, *names: str) -> list[int]:
        """Return the ranks that differ from this worker only along the named axes, including its own, in order."""
        ranks = [self.rank]
        for name in self._sizes.keys() & set(names):
            offsets = range(-self.index(name), self.size(name) - self.index(name))
            ranks = [rank + offset * self._strides[name] for rank in ranks for offset in offsets]
        return sorted(ranks)

    def group(self, *names: str) -> dist.ProcessGroup:
        """Return the process group of `ranks`. The first call creates it, so all its members must make that call."""
        return self.group_of(self.ranks(*names))

    def group_of(self, ranks: Sequence[int]) -> dist.ProcessGroup:
        """Return the process group of these ranks, which must include this worker; see `group`."""
        key = tuple(ranks)
        if len(key) == dist.get_world_size():
            return cast(dist.ProcessGroup, dist.group.WORLD)
        if key not in self._groups:
            self._groups[key] = cast(dist.ProcessGroup, dist.new_group(list(ranks), use_local_synchronization=True))
        return self._groups[key]

    def group_or_none(self, *names: str) -> dist.ProcessGroup | None:
        """Return the process group along the named axes; None if it would have only this worker."""
        return self.group(*names) if prod(map(self.size, names)) > 1 else None

    def of_experts(self, size: int) -> WorkerMesh:
        """Return the mesh that layers of experts use, which shares this one's process groups.

        Along "expert", `size` neighbouring workers of a stage divide the experts. Workers along "expert_data" hold the
        same experts (parallel folding: Liu et al., 2025, arXiv:2504.14960).

        >>> mesh = WorkerMesh([Axis(4, name="data"), Axis(2, name="tensor")], rank=5).of_experts(4)
        >>> mesh.ranks("expert"), mesh.ranks("expert_data")
        ([4, 5, 6, 7], [1, 5])
        """
        stage = ("data", "context", "tensor")
        inner = [Axis(prod(map(self.size, stage)) // size, name="expert_data"), Axis(size, name="expert")]
        mesh = WorkerMesh([*(axis for axis in self.axes if axis.name not in stage), *inner], self.rank)
        mesh._groups = self._groups
        return mesh

    def averaging_ranks(self) -> list[int]:
        """Return the ranks that average their gradients of different batches with this worker, including its own."""
        return self.ranks(*self._averaged)

    def averaging_group(self) -> dist.ProcessGroup | None:
        """Return the process group of `averaging_ranks`. All its members must call this."""
        return self.group(*self._averaged)

    @classmethod
    def of_all_ranks(cls) -> WorkerMesh | None:
        """Return the mesh in which all ranks are data parallel; None without a process group."""
        return cls([Axis(dist.get_world_size(), name="data")], dist.get_rank()) if dist.is_initialized() else None

    def device_mesh(self, device: torch.device, *names: str | tuple[str, ...]) -> DeviceMesh:
        """Return torch's mesh of the workers along these axes, which are given outermost first.

        A tuple of neighbouring axes becomes one dimension, with the first of their names.
        """
        dimensions = [(name,) if isinstance(name, str) else name for name in names]
        groups = [self.group(*axes) for axes in dimensions]
        ranks = self.ranks(*chain.from_iterable(dimensions))
        labels = tuple(axes[0] for axes in dimensions)
        with _disable_current_modes():  # a mesh reads the values of its ranks, which fake tensors lack
            mesh = torch.tensor(ranks, dtype=torch.int).view([group.size() for group in groups])
            group_or_groups = groups if len(groups) > 1 else groups[0]
            return DeviceMesh.from_group(group_or_groups, device.type, mesh, mesh_dim_names=labels)


def mesh_of(group: dist.ProcessGroup, device: torch.device) -> DeviceMesh:
    """Return a `DeviceMesh` of the workers of a process group."""
    with _disable_current_modes():  # a mesh reads the values of its ranks, which fake tensors lack
        return DeviceMesh.from_group(group, device.type)
