"""The positions of a sequence that each rank of a context parallel group has.

Under causal attention later positions cost more. For ring attention a sequence is therefore cut into two chunks per
rank, and each rank takes an early and a late one (Llama 3: Grattafiori et al., arXiv:2407.21783, section 3.3.2):

    chunk   0 1 2 3 4 5 6 7
    rank    0 1 2 3 3 2 1 0
"""

from dataclasses import dataclass
from typing import Any, override

import torch
import torch.distributed as dist
from torch import Tensor

from harness.errors import UserError


@dataclass(frozen=True)
class Chunks:
    """One rank's chunks of a sequence.

    Args:
        size: the number of ranks.
        is_balanced: whether each rank has an early and a late chunk, instead of a single chunk.
    """

    size: int
    rank: int
    is_balanced: bool

    @property
    def count(self) -> int:
        """The number of chunks of a sequence."""
        return self.size * (2 if self.is_balanced else 1)

    def numbers(self, rank: int | None = None) -> tuple[int, ...]:
        """Return the indices of the chunks that `rank` holds; by default, that this rank holds.

        >>> Chunks(size=4, rank=1, is_balanced=True).numbers()
        (1, 6)
        """
        rank = self.rank if rank is None else rank
        return (rank, self.count - 1 - rank) if self.is_balanced else (rank,)

    def cut(self, whole: Tensor, dim: int = 1) -> Tensor:
        """Return a copy of this rank's positions of a tensor."""
        length, remainder = divmod(whole.shape[dim], self.count)
        if remainder:
            split = f"algorithm.mesh.context={self.size} cuts a sequence into {self.count} chunks"
            raise UserError(f"{split}, and a batch has {whole.shape[dim]} positions: pad them to a multiple of that")
        return torch.cat([whole.narrow(dim, number * length, length) for number in self.numbers()], dim)

    def positions(self, length: int, device: torch.device | None = None) -> Tensor:
        """Return the indices of this rank's `length` positions in the whole sequence, int64, shape (length,)."""
        return self.cut(torch.arange(length * self.size, device=device), 0)

    def join(self, own: Tensor, group: dist.ProcessGroup) -> Tensor:
        """All-gather the sequence along dimension 1, for ranks that all compute the same loss from it."""
        return _Join.apply(own, self, group)


class _Join(torch.autograd.Function):
    """An all-gather whose backward pass needs no communication, since all ranks have the same output gradient."""

    @staticmethod
    @override
    def forward(ctx: Any, local: Tensor, chunks: Chunks, group: dist.ProcessGroup) -> Tensor:
        ctx.chunks = chunks
        gathered = local.new_empty(chunks.size * len(local), *local.shape[1:])
        dist.all_gather_single(gathered, local.contiguous(), group)
        parts: dict[int, Tensor] = {}
        for rank, received in enumerate(gathered.chunk(chunks.size)):
            parts.update(zip(chunks.numbers(rank), received.chunk(len(chunks.numbers()), 1), strict=True))
        return torch.cat([parts[number] for number in range(chunks.count)], 1)

    @staticmethod
    @override
    def backward(ctx: Any, gradient: Tensor) -> tuple[Tensor, None, None]:
        return ctx.chunks.cut(gradient) * ctx.chunks.size, None, None  # ranks later average gradients, but need the sum
