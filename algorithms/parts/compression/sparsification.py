"""Compressors that send a few entries of a vector.

    top_k     the k entries of largest magnitude, and their indices
    random_k  k entries at random indices, which both sides draw from a seed that is sent (Wangni et al., NeurIPS 2018)

random_k is unbiased, E Q(x) = x, if `unbiased`; else it is not multiplied by n / k, and so a contraction,
E |Q(x) - x|^2 <= (1 - delta) |x|^2, as top_k is, and as error feedback and CHOCO need (Stich, Cordonnier and Jaggi,
NeurIPS 2018, section 2; Koloskova et al., ICML 2019, section 3.2).
"""

from dataclasses import dataclass

import torch
from typing_extensions import override

from algorithms.parts.compression.bits import joined, split
from algorithms.parts.compression.compressor import LossyCompressor
from algorithms.parts.compression.error_feedback import require_contraction
from harness.rules import Fraction

SEED_BYTES = 8


@dataclass(frozen=True)
class TopK(LossyCompressor):
    """Sends the entries of largest magnitude.

    Args:
        fraction: the fraction of entries that is sent; at least one entry always is.
    """

    fraction: Fraction

    @override
    def num_bytes(self, vector: torch.Tensor) -> int:
        return _kept(self.fraction, vector) * (vector.element_size() + 4)

    @override
    def encode(self, vector: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        """Return the values, then their indices."""
        indices = vector.abs().topk(_kept(self.fraction, vector), sorted=False).indices
        return joined(vector[indices], indices.to(torch.int32))

    @override
    def decode(self, message: torch.Tensor, like: torch.Tensor) -> torch.Tensor:
        values, indices = split(message, _kept(self.fraction, like) * like.element_size())
        return torch.zeros_like(like).index_copy_(0, indices.view(torch.int32).long(), values.view(like.dtype))


@dataclass(frozen=True)
class RandomK(LossyCompressor):
    """Sends entries at random indices.

    Args:
        fraction: the fraction of entries that is sent; at least one entry always is.
        unbiased: whether to multiply them by n / k.
    """

    fraction: Fraction
    unbiased: bool

    def __post_init__(self) -> None:
        super().__post_init__()
        require_contraction(self.unbiased, self.error_feedback)

    @property
    @override
    def is_contraction(self) -> bool:
        return not self.unbiased

    @override
    def num_bytes(self, vector: torch.Tensor) -> int:
        return _kept(self.fraction, vector) * vector.element_size() + SEED_BYTES

    @override
    def encode(self, vector: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        """Return the values, then the seed of their indices."""
        seed = torch.randint(2**62, (1,), generator=generator)
        values = vector[self._indices(seed, vector)]
        if self.unbiased:
            values *= len(vector) / len(values)
        return joined(values, seed.to(values.device))

    @override
    def decode(self, message: torch.Tensor, like: torch.Tensor) -> torch.Tensor:
        values, seed = split(message, len(message) - SEED_BYTES)
        return torch.zeros_like(like).index_copy_(
            0, self._indices(seed.view(torch.int64), like), values.view(like.dtype)
        )

    def _indices(self, seed: torch.Tensor, vector: torch.Tensor) -> torch.Tensor:
        generator = torch.Generator().manual_seed(int(seed))
        return torch.randperm(len(vector), generator=generator)[: _kept(self.fraction, vector)].to(vector.device)


def _kept(fraction: float, vector: torch.Tensor) -> int:
    return max(1, round(fraction * len(vector)))
