"""Compressors that send all entries of a vector, each in a few bits.

    half  x in float16 or bfloat16; means are taken in that precision, by all-reduce
    sign  |x|_1 / n * sign(x): a bit per entry (Karimireddy et al., ICML 2019, section 4)
    qsgd  |x|_2 * sign(x_i) * level_i / s, with level_i = s |x_i| / |x|_2 rounded at random, in expectation without
          error (Alistarh et al., NIPS 2017, section 3.1); levels in whole bits, not Elias' code

With `unbiased`, qsgd has E Q(x) = x. Otherwise it is scaled down to be a contraction like sign, E |Q(x) - x|^2 <= (1 -
delta) |x|^2. Error feedback and CHOCO need a contraction (Koloskova et al., ICML 2019, section 3.2).
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal, override

import torch
import torch.distributed as dist

from algorithms.parts.compression.averaging import Averaging, MeanInHalf
from algorithms.parts.compression.bits import join_bytes, pack_bits, split_bytes, unpack_bits
from algorithms.parts.compression.buckets import BUCKET, InBuckets, count_elements, cut_shapes, is_large
from algorithms.parts.compression.compressor import LossyCompressor
from algorithms.parts.compression.error_feedback import require_contraction
from algorithms.parts.compression.pieces import Piecewise
from harness.core.worker import Worker
from harness.problems.batch import move_to_device


@dataclass(frozen=True)
class Half(LossyCompressor):
    """Sends vectors in half precision.

    Args:
        precision: float16 (11 significant bits, up to 65,504) or bfloat16 (8 significant bits, the range of float32).
    """

    precision: Literal["float16", "bfloat16"]

    @override
    def num_bytes(self, vector: torch.Tensor) -> int:
        return 2 * len(vector)

    @override
    def encode(self, vector: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        return vector.to(self.dtype).view(torch.uint8)

    @override
    def decode(self, message: torch.Tensor, like: torch.Tensor) -> torch.Tensor:
        return message.view(self.dtype).to(like.dtype)

    @override
    def _build_mean(self, shapes: Sequence[torch.Size], worker: Worker, group: dist.ProcessGroup | None) -> Averaging:
        def averaging_of(bucket: Sequence[torch.Size]) -> MeanInHalf:
            return MeanInHalf(self.sender(worker.generator), self.dtype, group)

        size = count_elements(shapes)
        return InBuckets(cut_shapes(size), BUCKET, averaging_of) if is_large(size, group) else averaging_of(shapes)

    @property
    def dtype(self) -> torch.dtype:
        """The dtype of the messages."""
        return torch.float16 if self.precision == "float16" else torch.bfloat16


@dataclass(frozen=True)
class Sign(Piecewise):
    """Sends signs, and the mean magnitude."""

    @override
    def _num_bytes(self, piece: torch.Tensor) -> int:
        return piece.element_size() + math.ceil(len(piece) / 8)

    @override
    def _encode(self, piece: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        """Return a message: the mean magnitude, then one bit for each sign."""
        return join_bytes(piece.abs().mean().view(1), pack_bits(piece >= 0, 1))

    @override
    def _decode(self, message: torch.Tensor, template: torch.Tensor) -> torch.Tensor:
        scale, signs = split_bytes(message, template.element_size())
        return (2 * unpack_bits(signs, 1, len(template)).to(template.dtype) - 1) * scale.view(template.dtype)


@dataclass(frozen=True)
class QSGD(Piecewise):
    """Quantizes each element's magnitude with stochastic rounding.

    Args:
        bits: the number of bits for an entry's sign and level together, for 1, 7 or 127 levels.
        unbiased: whether E Q(x) = x; if not, the result is divided by tau = 1 + min(n / s^2, sqrt(n) / s).
    """

    bits: Literal[2, 4, 8]
    unbiased: bool

    def __post_init__(self) -> None:
        super().__post_init__()
        require_contraction(self.unbiased, self.error_feedback)

    @property
    @override
    def is_contraction(self) -> bool:
        return not self.unbiased

    @override
    def _num_bytes(self, piece: torch.Tensor) -> int:
        return piece.element_size() + math.ceil(len(piece) * self.bits / 8)

    @override
    def _encode(self, piece: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        """Return a message: the norm, then the levels, shifted to be positive."""
        norm = piece.norm()
        noise = self._draw_uniform(piece, generator)
        exact = piece.abs() * (self._levels / norm.clamp_min(torch.finfo(piece.dtype).tiny))
        # Rounding errors could push a value past the last level.
        level = (exact + noise).floor().clamp_max(self._levels)
        return join_bytes(norm.view(1), pack_bits(level * piece.sign() + self._levels, self.bits))

    @override
    def _decode(self, message: torch.Tensor, template: torch.Tensor) -> torch.Tensor:
        norm, codes = split_bytes(message, template.element_size())
        level = unpack_bits(codes, self.bits, len(template)).to(template.dtype) - self._levels
        coarseness = math.sqrt(len(template)) / self._levels
        tau = 1 if self.unbiased else 1 + min(coarseness**2, coarseness)
        return level * (norm.view(template.dtype) / (self._levels * tau))

    @property
    def _levels(self) -> int:
        return 2 ** (self.bits - 1) - 1

    @property
    @override
    def _of_pieces(self) -> Piecewise:
        return _QSGDOfPieces(self.error_feedback, self.bits, self.unbiased)

    def _draw_uniform(self, template: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        """Return random numbers in [0, 1). They are drawn on the host, so that they are the same on every device."""
        return move_to_device(torch.rand(len(template), generator=generator, dtype=template.dtype), template.device)


class _QSGDOfPieces(QSGD):
    """QSGD that draws its random numbers on the device, because the host would take seconds for a large model."""

    @override
    def _draw_uniform(self, template: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        if template.device != generator.device:
            generator = torch.Generator(template.device).manual_seed(int(torch.randint(2**62, (), generator=generator)))
        return torch.rand(len(template), generator=generator, dtype=template.dtype, device=template.device)
