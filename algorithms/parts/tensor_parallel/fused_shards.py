"""Shards of a weight that concatenates matrices of unequal sizes, such as queries and fewer keys and values."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import override

import torch
import torch.distributed as dist

from algorithms.parts.split_models.local_parameters import DimShard, shard_along


@dataclass(frozen=True)
class UnequalShard(DimShard):
    """A rank's shards of several fused matrices, concatenated. This is always a parameter's first sharding.

    Args:
        ratios: the sizes of the matrices, relative to each other.
    """

    ratios: tuple[int, ...] = (1,)

    @override
    def take(self, full: torch.Tensor) -> torch.Tensor:
        return fused_shard(full, self.dim, self.group.rank(), self.group.size(), self.ratios)

    @override
    def take_ranges(self, ranges: Sequence[range]) -> list[range]:
        (rest,) = ranges
        taken = list[range]()
        for size in _divide_length(self.length, self.ratios):
            taken += DimShard(self.group, self.dim, size).take_ranges([rest[:size]])
            rest = rest[size:]
        return taken

    @override
    def gather(self, shard: torch.Tensor) -> torch.Tensor:
        parts = shard.split(_divide_length(shard.shape[self.dim], self.ratios), self.dim)
        shards = [DimShard(self.group, self.dim, size) for size in _divide_length(self.length, self.ratios)]
        return torch.cat([matrix.gather(part) for matrix, part in zip(shards, parts, strict=True)], self.dim)


def shard_of(group: dist.ProcessGroup, dim: int, length: int, ratios: tuple[int, ...]) -> DimShard:
    """Return a rank's shard of concatenated matrices, whose sizes have these ratios."""
    if max(ratios) == 1:
        return DimShard(group, dim, length, len(ratios))
    return UnequalShard(group, dim, length, ratios=ratios)


def fused_shard(full: torch.Tensor, dim: int, rank: int, size: int, ratios: tuple[int, ...]) -> torch.Tensor:
    """Return a copy of one of `size` shards of each of the matrices along a dimension >= 0.

    >>> fused_shard(torch.arange(8), 0, rank=1, size=2, ratios=(2, 1, 1))
    tensor([2, 3, 5, 7])
    """
    matrices = full.split(_divide_length(full.shape[dim], ratios), dim)
    return torch.cat([shard_along(matrix, dim, rank, size) for matrix in matrices], dim)


def _divide_length(length: int, ratios: tuple[int, ...]) -> list[int]:
    return [length // sum(ratios) * ratio for ratio in ratios]
