"""The trainable parameters that a rank holds of a split model, and where they lie in the unsplit model."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import torch
import torch.distributed as dist
from torch import nn

from harness.core.worker import Worker
from harness.core.worker.observing.shards import Part
from harness.state.parameters import trainable
from harness.state.pieces import Piece, pieces_of


@dataclass(frozen=True)
class DimShard:
    """A rank's shard along one dimension, as `torch.chunk` cuts it: the last shards may be smaller or empty.

    Args:
        length: the size of the unsharded dimension.
        fused: the number of matrices that are concatenated along that dimension, each of which is sharded separately.
    """

    group: dist.ProcessGroup
    dim: int
    length: int
    fused: int = 1

    def take(self, full: torch.Tensor) -> torch.Tensor:
        """Return this rank's shard of a tensor."""
        return shard_along(full, self.dim, dist.get_rank(self.group), dist.get_world_size(self.group), self.fused)

    def take_ranges(self, ranges: Sequence[range]) -> list[range]:
        """Do what `take` does, to the list of indices that these ranges form. Return the shard as ranges too."""
        matrix_length = sum(map(len, ranges)) // self.fused
        begin, end = _locate_chunk(matrix_length, self.group.rank(), self.group.size())  # within each fused matrix
        taken = []
        for matrix in range(self.fused):
            matrix_start = matrix * matrix_length  # counted from the start of `indices`, so it may become negative
            for indices in ranges:
                taken.append(indices[max(0, matrix_start + begin) : max(0, matrix_start + end)])
                matrix_start -= len(indices)
        return [indices for indices in taken if indices]

    def gather(self, shard: torch.Tensor) -> torch.Tensor:
        """Return the unsharded tensor, by an all-gather."""
        size = dist.get_world_size(self.group)
        shard = shard.movedim(self.dim, 0)  # the all-gather concatenates along the first dimension
        padded = shard.new_zeros((self.length + size - 1) // size, *shard.shape[1:])
        padded[: len(shard)] = shard
        full = shard.new_empty(size * len(padded), *shard.shape[1:])
        dist.all_gather_single(full, padded, self.group)
        by_rank = full.unflatten(0, (size, self.fused, -1))  # (ranks, matrices, rows of a shard, ...)
        ordered = by_rank.transpose(0, 1).flatten(0, 2)  # the rows of the first matrix from all ranks, then the next
        return ordered[: self.length].movedim(0, self.dim).contiguous()


@dataclass(frozen=True)
class FlatShard:
    """A rank's contiguous range of a flattened tensor."""

    group: dist.ProcessGroup
    shape: torch.Size
    elements: slice

    def take(self, full: torch.Tensor) -> torch.Tensor:
        """Return this rank's elements of a tensor."""
        return full.flatten()[self.elements]

    def gather(self, shard: torch.Tensor) -> torch.Tensor:
        """Return the unsharded tensor. This uses an all-reduce, because the shards differ in length."""
        full = shard.new_full(self.shape, -0.0)  # -0.0 marks unused parameters, and adding it changes nothing
        self.take(full).copy_(shard)
        dist.all_reduce(full, group=self.group)
        return full


@dataclass(eq=False)
class LocalParameter:
    """A trainable parameter, or a shard of it.

    Args:
        name: the parameter's name in the unsplit model.
        shape: the parameter's shape in the unsplit model.
        offset: the index of the parameter's first element in the unsplit flat model.
        module: a module of this rank that has the parameter as `attribute`. Sharding replaces the parameter, never the
            module.
        shards: the shardings that were applied to the parameter, in order.
        tied_ranks: the global ranks of all pipeline stages that hold the parameter, if there are several.
        expert_replicas: for a parameter of experts under expert parallelism, the workers that hold the same experts.
    """

    name: str
    shape: torch.Size
    offset: int
    module: nn.Module
    attribute: str
    shards: list[DimShard | FlatShard] = field(default_factory=list)
    tied_ranks: tuple[int, ...] = ()
    expert_replicas: dist.ProcessGroup | None = None

    @property
    def tensor(self) -> nn.Parameter:
        """The module's current parameter."""
        return getattr(self.module, self.attribute)

    def take(self, full: torch.Tensor) -> torch.Tensor:
        """Return this rank's shard of a tensor that has the parameter's unsplit shape."""
        for shard in self.shards:
            full = shard.take(full)
        return full

    def pieces(self, local: torch.Tensor) -> list[Piece]:
        """Split a local shard into views, each with its offset in the unsplit shape."""
        indices = [[range(size)] for size in self.shape]  # for each dimension, the ranges that this rank holds
        elements = None  # the range that flat shards keep of the flattened tensor
        for shard in self.shards:
            if isinstance(shard, FlatShard):
                earlier_elements = range(shard.shape.numel()) if elements is None else elements
                elements = earlier_elements[shard.elements]
            else:
                indices[shard.dim] = shard.take_ranges(indices[shard.dim])
        return pieces_of(local, indices, elements)

    def gather(self, local: torch.Tensor) -> torch.Tensor:
        """Return a tensor in the parameter's unsplit shape, from the shards of all ranks."""
        for shard in reversed(self.shards):
            local = shard.gather(local)
        return local


def local_parameters(model: nn.Module, held: nn.Module | None = None) -> list[LocalParameter]:
    """Return the trainable parameters of an unsplit model, or only the ones in the modules `held`."""
    name_shape_offset = {}
    offset = 0
    for name, parameter in trainable(model).items():
        name_shape_offset[parameter] = name, parameter.shape, offset
        offset += parameter.numel()
    parameters = []
    for module in (model if held is None else held).modules():
        for attribute, parameter in module.named_parameters(recurse=False):
            if parameter in name_shape_offset:  # `pop` lists a tied parameter only once
                parameters.append(LocalParameter(*name_shape_offset.pop(parameter), module, attribute))
    return parameters


def shards_of_dtensor(tensor: Any) -> list[DimShard]:
    """Return how FSDP has sharded a parameter along its mesh's last dimension; empty if it is not sharded."""
    if not hasattr(tensor, "device_mesh") or tensor.device_mesh.size(-1) == 1:
        return []
    dim = tensor.placements[-1].dim
    return [DimShard(tensor.device_mesh.get_all_groups()[-1], dim, tensor.shape[dim])]


def flat_indices(parameters: Sequence[LocalParameter]) -> torch.Tensor:
    """Return the indices of a rank's elements in the unsplit flat model, int64."""
    indices = [torch.arange(0)]  # `torch.cat` needs at least one tensor
    for parameter in parameters:
        positions = torch.arange(parameter.shape.numel()).view(parameter.shape)
        indices.append((parameter.take(positions) + parameter.offset).flatten())
    return torch.cat(indices)


def observed_part(parameters: Sequence[LocalParameter], worker: Worker) -> Part | None:
    """Return where a rank's shard lies in the model, for `worker.observe`; None with fake tensors. This is not timed.

    The result is a tensor of indices into the flat model. If the workers evaluate the model themselves, it is instead a
    function that cuts a vector into pieces, since the indices would take more memory than the shard.
    """
    if worker.program.evaluates_on_workers:
        return partial(_split_into_pieces, parameters)
    with worker.clock.paused():
        return flat_indices(parameters) if worker.sees_values else None


def _split_into_pieces(parameters: Sequence[LocalParameter], vector: torch.Tensor) -> dict[str, list[Piece]]:
    shapes = [parameter.take(torch.empty(parameter.shape, device="meta")).shape for parameter in parameters]
    sizes = [shape.numel() for shape in shapes]
    shards = zip(parameters, vector.split(sizes) if sizes else (), shapes, strict=True)
    return {parameter.name: parameter.pieces(flat.view(shape)) for parameter, flat, shape in shards}


def shard_along(full: torch.Tensor, dim: int, rank: int, size: int, fused: int = 1) -> torch.Tensor:
    """Return one of `size` shards along a dimension >= 0; see `DimShard`.

    >>> shard_along(torch.arange(12), 0, rank=1, size=2, fused=3)
    tensor([ 2,  3,  6,  7, 10, 11])
    """
    length = full.shape[dim] // fused
    begin, end = _locate_chunk(length, rank, size)
    return full.unflatten(dim, (fused, length)).narrow(dim + 1, begin, end - begin).flatten(dim, dim + 1)


def _locate_chunk(length: int, rank: int, num_ranks: int) -> tuple[int, int]:
    """Return where a rank's chunk begins and ends, as `torch.chunk` cuts a dimension of this length."""
    chunk_length = (length + num_ranks - 1) // num_ranks
    return min(rank * chunk_length, length), min((rank + 1) * chunk_length, length)
