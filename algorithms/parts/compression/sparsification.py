"""Compressors that send a few entries of a vector.

    top_k     the k entries of largest magnitude, and their indices
    random_k  k entries at random indices, which both sides draw from a seed that is sent (Wangni et al., NeurIPS 2018)

With `unbiased`, random_k multiplies the entries by n / k, so that E Q(x) = x. Otherwise it is a contraction like top_k,
E |Q(x) - x|^2 <= (1 - delta) |x|^2. Error feedback and CHOCO need a contraction (Stich, Cordonnier and Jaggi, NeurIPS
2018, section 2; Koloskova et al., ICML 2019, section 3.2).

A large vector is cut into pieces (`pieces.py`), and random_k sends evenly spaced entries of each piece. Both properties
hold for these too.
"""

from abc import abstractmethod
from dataclasses import dataclass
from typing import override

import torch

from algorithms.parts.compression.bits import join_bytes, split_bytes
from algorithms.parts.compression.error_feedback import require_contraction
from algorithms.parts.compression.pieces import Piecewise
from harness.rules import Fraction

SEED_BYTES = 8


@dataclass(frozen=True)
class _Sparse(Piecewise):
    """The base class of compressors that send only some entries of a vector.

    Args:
        fraction: the fraction of entries that is sent; at least one entry always is.
    """

    fraction: Fraction

    @abstractmethod
    def _read_entries(self, message: torch.Tensor, template: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Return the indices and the values in a message."""

    @override
    def _decode(self, message: torch.Tensor, template: torch.Tensor) -> torch.Tensor:
        indices, values = self._read_entries(message, template)
        return torch.zeros_like(template).index_copy_(0, indices, values)

    @override
    def _add_(self, total: torch.Tensor, message: torch.Tensor, template: torch.Tensor, alpha: int = 1) -> None:
        indices, values = self._read_entries(message, template)
        total.index_add_(0, indices, values.to(total.dtype), alpha=alpha)

    def _count_sent(self, piece: torch.Tensor) -> int:
        return max(1, round(self.fraction * len(piece)))


@dataclass(frozen=True)
class TopK(_Sparse):
    """Sends the entries of largest magnitude."""

    @override
    def _num_bytes(self, piece: torch.Tensor) -> int:
        return self._count_sent(piece) * (piece.element_size() + 4)

    @override
    def _encode(self, piece: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        """Return a message: the selected values, then their indices."""
        indices = piece.abs().topk(self._count_sent(piece), sorted=False).indices
        return join_bytes(piece[indices], indices.to(torch.int32))

    @override
    def _read_entries(self, message: torch.Tensor, template: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        values, indices = split_bytes(message, self._count_sent(template) * template.element_size())
        return indices.view(torch.int32).long(), values.view(template.dtype)


@dataclass(frozen=True)
class RandomK(_Sparse):
    """Sends entries at random indices.

    Args:
        unbiased: whether to multiply the sent entries by n / k.
    """

    unbiased: bool

    def __post_init__(self) -> None:
        super().__post_init__()
        require_contraction(self.unbiased, self.error_feedback)

    @property
    @override
    def is_contraction(self) -> bool:
        return not self.unbiased

    @property
    @override
    def _of_pieces(self) -> Piecewise:
        return _EvenlySpaced(self.error_feedback, self.fraction, self.unbiased)

    @override
    def _num_bytes(self, piece: torch.Tensor) -> int:
        return self._count_sent(piece) * piece.element_size() + SEED_BYTES

    @override
    def _encode(self, piece: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        """Return a message: the selected values, then the seed from which their indices are drawn."""
        seed = torch.randint(2**62, (1,), generator=generator)
        values = piece[self._indices(seed, piece)]
        if self.unbiased:
            values *= len(piece) / len(values)
        return join_bytes(values, seed.to(values.device))

    @override
    def _read_entries(self, message: torch.Tensor, template: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        values, seed = split_bytes(message, len(message) - SEED_BYTES)
        return self._indices(seed.view(torch.int64), template), values.view(template.dtype)

    def _indices(self, seed: torch.Tensor, vector: torch.Tensor) -> torch.Tensor:
        # a fake tensor has no value to use as a seed
        generator = torch.Generator().manual_seed(int(seed) if type(seed) is torch.Tensor else 0)
        return torch.randperm(len(vector), generator=generator)[: self._count_sent(vector)].to(vector.device)


class _EvenlySpaced(RandomK):
    """Sends evenly spaced entries from a random offset: each has the probability k / n, and no shuffle is needed."""

    @override
    def _indices(self, seed: torch.Tensor, vector: torch.Tensor) -> torch.Tensor:
        size = len(vector)
        count = self._count_sent(vector)
        return (torch.arange(count, device=vector.device) * size // count + seed.to(vector.device)) % size
