"""Floats of four bits, E3M0, in which Streaming DiLoCo sends pseudogradients (Douillard et al., arXiv:2501.18512).

A sign and three exponent bits hold zero and seven powers of two of either sign. Each worker's vector is rounded to the
nearest of them, and receivers sum in float32 (section 2.4). The paper does not say which seven powers. Here a block
of consecutive elements shares one byte: the exponent of its largest magnitude, after rounding.

The paper names no collective either. With M workers and messages of b bytes, each worker sends and receives:

    all_gather  (M - 1) b           every value is rounded once, as in the paper
    all_to_all  2 (M - 1) / M b     as a ring all-reduce of 4 bits would. Each worker averages one slice of all vectors,
                                    and rounds the mean again before an all-gather. `begin` overlaps only the first half
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Literal, override

import torch
import torch.distributed as dist
from torch.nn.functional import pad

from algorithms.parts.compression.averaging import Averaging, CollectiveAveraging
from algorithms.parts.compression.bits import join_bytes, pack_bits, unpack_bits
from algorithms.parts.compression.buckets import InBuckets, count_elements, cut_shapes
from algorithms.parts.compression.compressor import Compressor
from algorithms.parts.compression.pieces import PieceSender, Piecewise
from harness.core.worker import Worker
from harness.errors import require
from harness.rules import Count

_POWERS = 7  # the number of nonzero magnitudes that three bits hold
_BIAS = 127  # the bias of a block's exponent, as in float32; 255 decodes to infinity, so divergence stays visible


@dataclass(frozen=True)
class Float4(Piecewise):
    """Rounds each element to a sign and a power of two.

    Args:
        block_size: the number of consecutive elements that share a scale.
        collective: the collective by which workers average; ignored by algorithms that use send/recv.
    """

    block_size: Count
    collective: Literal["all_gather", "all_to_all"]

    @override
    def _is_whole(self, size: int, group: dist.ProcessGroup | None = None) -> bool:
        return False  # even a small vector is encoded and averaged by the code for pieces

    @override
    def _num_bytes(self, piece: torch.Tensor) -> int:
        return self._num_blocks(piece) + math.ceil(len(piece) / 2)

    @override
    def _encode(self, piece: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        """Return the exponent of each block, then the index of each element among the 15 levels."""
        blocks = self._reshape_to_blocks(piece)
        levels = _make_levels(piece)
        largest = blocks.abs().amax(dim=1).float()
        # Find the exponent of the nearest power of two. Rounding up begins midway, at 1.5 * 2^k. The factor 4/3 moves
        # that point to 2^(k + 1), where `floor` steps up.
        nearest = (largest * (4 / 3)).log2().floor()
        exponents = (nearest + _BIAS).nan_to_num(255).clamp(1, 255).to(torch.uint8)  # a NaN gets an infinite scale
        codes = torch.bucketize(  # the boundaries lie midway between the levels
            blocks / _decode_scales(exponents, piece), (levels[1:] + levels[:-1]) / 2, out_int32=True
        )
        return join_bytes(exponents, pack_bits(codes.view(-1)[: len(piece)], 4))

    @override
    def _decode(self, message: torch.Tensor, template: torch.Tensor) -> torch.Tensor:
        exponents, codes = message.tensor_split([self._num_blocks(template)])
        values = _make_levels(template).index_select(0, unpack_bits(codes, 4, len(template)).int())
        return self._reshape_to_blocks(values).mul_(_decode_scales(exponents, template)).view(-1)[: len(template)]

    @override
    def _build_mean(self, shapes: Sequence[torch.Size], worker: Worker, group: dist.ProcessGroup | None) -> Averaging:
        if self.collective == "all_gather":
            return super()._build_mean(shapes, worker, group)
        pieces = cut_shapes(count_elements(shapes), most=2**29)
        bucket_size = 1  # a bucket is then full after one piece, so each piece is averaged by itself
        return InBuckets(pieces, bucket_size, lambda bucket: MeanOfSlices(self, count_elements(bucket), worker, group))

    @override
    def require_gathering(self) -> Compressor:
        rule = "must be all_gather unless algorithm/combining=mean, since every worker applies the rule to all messages"
        require(self.collective == "all_gather", "algorithm.compression.collective", rule, self.collective)
        return super().require_gathering()

    def _num_blocks(self, piece: torch.Tensor) -> int:
        return math.ceil(len(piece) / self.block_size)

    def _reshape_to_blocks(self, piece: torch.Tensor) -> torch.Tensor:
        """Reshape a piece to one block per row, padding the last block with zeros."""
        size = min(self.block_size, len(piece))
        return _pad_to(piece, self._num_blocks(piece) * size).view(-1, size)


class MeanOfSlices(CollectiveAveraging):
    """Averages vectors of `size` elements by an all-to-all of compressed slices, and an all-gather of their means."""

    stateful = ("_sender", "_mean_sender")

    def __init__(self, compressor: Piecewise, size: int, worker: Worker, group: dist.ProcessGroup | None) -> None:
        super().__init__(group)
        self._compressor = compressor
        self._num_workers = dist.get_world_size(group)
        self._slice = torch.Size([math.ceil(size / self._num_workers)])  # the shape of the part that a worker averages
        self._sender = PieceSender(compressor, worker.generator, [self._slice] * self._num_workers)
        self._mean_sender = PieceSender(compressor, worker.generator, [self._slice])

    @override
    def _run(self, vector: torch.Tensor, async_op: bool) -> Iterator[dist.Work | None]:
        template = vector[: self._slice[0]]  # shows the decoder the length, dtype and device of one slice
        sent = self._sender.encode(_pad_to(vector, self._num_workers * len(template)))
        received = torch.empty_like(sent)
        yield dist.all_to_all_single(received, sent, group=self._group, async_op=async_op)
        messages = received.view(self._num_workers, -1)  # each worker's message for the slice that this one averages
        mean = self._compressor._decode_mean(messages, template).to(vector.dtype)
        # The all-gather reuses `messages`: row i then holds the compressed mean of slice i.
        dist.all_gather(list(messages), self._mean_sender.encode(mean), group=self._group)
        # The last slice may be only padding, so the vector may have fewer parts than there are messages.
        for part, message in zip(vector.split(len(template)), messages, strict=False):
            part.copy_(self._compressor._decode(message, template)[: len(part)])


def _make_levels(template: torch.Tensor) -> torch.Tensor:
    """Return -1, -1/2, ..., -1/64, 0, 1/64, ..., 1."""
    index = torch.arange(-_POWERS, _POWERS + 1, dtype=template.dtype, device=template.device)
    return index.sign() * (index.abs() - _POWERS).exp2()


def _decode_scales(exponents: torch.Tensor, template: torch.Tensor) -> torch.Tensor:
    """Return the largest level of each block, shape (blocks, 1)."""
    return (exponents.float() - _BIAS).exp2().to(template.dtype)[:, None]


def _pad_to(vector: torch.Tensor, size: int) -> torch.Tensor:
    return vector if len(vector) == size else pad(vector, (0, size - len(vector)))
