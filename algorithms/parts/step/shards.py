"""Equal shards of flat vectors."""

from collections.abc import Sequence
from functools import cached_property

import torch
from torch.nn.functional import pad


def shard_of(vector: torch.Tensor, rank: int, num_shards: int, filler: float = 0) -> torch.Tensor:
    """Pad a vector at its end, and return one of its equal shards, shape (ceil(elements / shards),).

    >>> shard_of(torch.arange(5), 2, 3, filler=-1)
    tensor([ 4, -1])
    """
    return pad(vector, (0, -len(vector) % num_shards), value=filler).chunk(num_shards)[rank]


class JoinedShards:
    """A worker's shards of several vectors, concatenated.

    Attributes:
        flat: all shards with their padding.
        sizes: the size of each shard with its padding.
    """

    def __init__(self, vectors: Sequence[torch.Tensor], rank: int, num_shards: int) -> None:
        shards = [shard_of(vector, rank, num_shards) for vector in vectors]
        self.flat = torch.cat(shards)
        self.sizes = [len(shard) for shard in shards]
        self._kept = []  # the size of each shard without its padding
        self._begins = []  # where each shard begins in the concatenation of the unsharded vectors
        start = 0
        for vector, size in zip(vectors, self.sizes, strict=True):
            begin, end = (min(place * size, len(vector)) for place in (rank, rank + 1))
            self._kept.append(end - begin)
            self._begins.append(start + begin)
            start += len(vector)

    @cached_property
    def indices(self) -> torch.Tensor:
        """The index of each element of `kept` in the concatenation of the unsharded vectors, int64."""
        spans = zip(self._begins, self._kept, strict=True)
        return torch.cat([torch.arange(begin, begin + length) for begin, length in spans])

    def kept(self) -> torch.Tensor:
        """Return the shards without padding."""
        parts = zip(self.flat.split(self.sizes), self._kept, strict=True)
        return torch.cat([shard[:length] for shard, length in parts])
