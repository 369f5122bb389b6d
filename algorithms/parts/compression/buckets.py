"""Averages a large vector one bucket after the other, so that temporary tensors and gathered messages stay small.

A vector is large if it has more than 2^31 elements, or is a replica's shard of more than 2^27. Pieces of 2^27 elements
keep indices within int32.

For a vector that is not large, `qsgd` and `random_k` draw their random numbers on the host, so that every device gets
the same ones. The simulator charges a GPU as if it drew them itself, and so underestimates their time.
"""

from collections.abc import Callable, Sequence
from math import prod
from typing import Any, override

import torch
import torch.distributed as dist

from algorithms.parts.compression.averaging import Averaging, CollectiveAveraging
from harness.core.declarations.inner_work import inner_work

MAX_WHOLE = 2**31  # the most elements that are compressed as one vector; int32 indices reach no further
PIECE = 2**27  # the number of elements that are compressed at once in a vector above MAX_WHOLE
BUCKET = 2**29  # the number of elements in a bucket that is all-reduced


def is_large(size: int, group: dist.ProcessGroup | None = None) -> bool:
    """Return whether a vector of `size` elements, which `group` averages, is too large to be compressed as a whole."""
    is_subgroup = group is not None and group is not dist.group.WORLD  # its vector is usually a shard of a model
    return size > (PIECE if is_subgroup else MAX_WHOLE)


def cut_shapes(size: int, most: int = PIECE) -> list[torch.Size]:
    """Return the shapes of the pieces of a flat vector.

    >>> [shape[0] for shape in cut_shapes(10, most=4)]
    [4, 4, 2]
    """
    return [torch.Size([min(most, size - start)]) for start in range(0, size, most)]


def count_elements(shapes: Sequence[Sequence[int]]) -> int:
    """Return the total number of elements of these tensors."""
    return sum(map(prod, shapes))


class InBuckets(Averaging):
    """Puts consecutive tensors into buckets, each with an averaging of its own.

    Args:
        shapes: the shapes of the tensors that a vector consists of. A tensor is never split.
        size: the number of elements at which a bucket is full.
        averaging_of: returns the averaging of a bucket, given its shapes.
    """

    def __init__(
        self, shapes: Sequence[torch.Size], size: int, averaging_of: Callable[[list[torch.Size]], CollectiveAveraging]
    ) -> None:
        buckets: list[list[torch.Size]] = []
        self._sizes: list[int] = []
        for shape in shapes:
            if not buckets or self._sizes[-1] >= size:
                buckets.append([])
                self._sizes.append(0)
            buckets[-1].append(shape)
            self._sizes[-1] += prod(shape)
        self._averagings = [averaging_of(bucket) for bucket in buckets]

    @override
    @inner_work
    def average_(self, vector: torch.Tensor) -> None:
        for averaging, bucket in self._split_into_buckets(vector):
            averaging.average_(bucket)

    @override
    def begin(self, vector: torch.Tensor) -> Callable[[], None]:
        in_flight = [averaging.begin(bucket) for averaging, bucket in self._split_into_buckets(vector)]

        def finish() -> None:
            for finish_bucket in in_flight:
                finish_bucket()

        return finish

    def state_dict(self) -> list[dict[str, Any]]:
        """Return the state of each bucket's averaging."""
        return [averaging.state_dict() for averaging in self._averagings]

    def load_state_dict(self, state: Sequence[dict[str, Any]]) -> None:
        """Restore the result of `state_dict`."""
        for averaging, saved in zip(self._averagings, state, strict=True):
            averaging.load_state_dict(saved)

    def _split_into_buckets(self, vector: torch.Tensor) -> list[tuple[CollectiveAveraging, torch.Tensor]]:
        return list(zip(self._averagings, vector.split(self._sizes), strict=True)) if self._sizes else []
