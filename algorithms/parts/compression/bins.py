"""Statistical quantization, the Q of MuLoCo (Therien et al., arXiv:2505.23725) and SparseLoCo, with n bins.

    for every tensor:
        step  <-  6 * standard deviation / n
        bin of a value  <-  round((value - mean) / step + n / 2),  clamped to 0 .. n - 1
        a bin decodes to the mean of its members

A message has the n means of each tensor, and log2(n) bits for each element.

We deviate from MuLoCo's code in two ways. It feeds back e <- beta e + rate * d, and so applies the outer learning rate
twice. Since Q(c x) = c Q(x), that is our result with the square of MuLoCo's rate. And by default it quantizes the mean
once more, as a reduce-scatter by all-to-all would; we all-gather.
"""

from dataclasses import dataclass
from typing import Literal, override

import torch

from algorithms.parts.compression.bits import join_bytes, pack_bits, unpacked_rows, viewed_rows
from algorithms.parts.compression.pieces import PerTensor
from algorithms.parts.sums import find_sum_dtype

_DEVIATIONS = 6  # the width of all bins together, in standard deviations
_ROW = 4096  # the number of values per partial sum; float32 would lose the small terms of a longer sum


@dataclass(frozen=True)
class Bins(PerTensor):
    """Quantizes each tensor to bins around its mean.

    Args:
        bits: the number of bits per element, for 4, 16 or 256 bins.
    """

    bits: Literal[2, 4, 8]

    @override
    def _num_bytes(self, piece: torch.Tensor) -> int:
        return quantized_bytes(piece.numel(), self.bits, piece.dtype)

    @override
    def _encode(self, piece: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        return quantize_to_bins(piece.reshape(-1), self.bits)

    @override
    def _decode(self, message: torch.Tensor, template: torch.Tensor) -> torch.Tensor:
        return dequantize_bins(message[None], template.numel(), self.bits, template.dtype).view_as(template)


def quantized_bytes(size: int, bits: int, dtype: torch.dtype) -> int:
    """Return the size in bytes of the message for `size` elements."""
    return 2**bits * dtype.itemsize + (size * bits + 7) // 8


def quantize_to_bins(values: torch.Tensor, bits: int) -> torch.Tensor:
    """Return the message of a flat tensor: the mean of each bin, then the bin of each value.

    >>> dequantize_bins(quantize_to_bins(torch.tensor([-4.0, -0.5, 0.0, 2.0, 3.0]), 2)[None], 5, 2, torch.float32)
    tensor([[-4.0000,  0.5000,  0.5000,  0.5000,  3.0000]])
    """
    num_bins = 2**bits
    exact = values.to(find_sum_dtype(values.dtype))  # float32 at least
    deviation, mean = torch.std_mean(exact, correction=min(1, len(values) - 1))  # 0 for one value, to avoid NaN
    step = (_DEVIATIONS / num_bins * deviation).clamp_min(torch.finfo(exact.dtype).tiny)  # > 0 even for equal values
    bins = (exact - mean).div_(step).add_(num_bins // 2).round_()
    bins = bins.nan_to_num_().clamp_(0, num_bins - 1).to(torch.uint8)  # even NaN needs a valid bin
    return join_bytes(_average_bins(exact, bins, num_bins).to(values.dtype), pack_bits(bins, bits))


def dequantize_bins(messages: torch.Tensor, size: int, bits: int, dtype: torch.dtype) -> torch.Tensor:
    """Decode messages of shape (senders, bytes) to values of shape (senders, size)."""
    table_bytes = 2**bits * dtype.itemsize
    means = viewed_rows(messages[:, :table_bytes], dtype)
    bins = unpacked_rows(messages[:, table_bytes:], bits, size)
    return means.gather(1, bins.long())


def _average_bins(values: torch.Tensor, bins: torch.Tensor, num_bins: int) -> torch.Tensor:
    """Return the mean of the values in each bin; 0 for an empty bin. For precision, rows of `_ROW` are summed first."""
    sums = values.new_zeros(num_bins)
    counts = values.new_zeros(num_bins)
    rest = len(values) % _ROW
    sizes = [size for size in (len(values) - rest, rest) if size]  # two parts: all full rows, and one shorter row
    for part, part_bins in zip(values.split(sizes), bins.split(sizes), strict=True):
        rows = part.view(-1, min(_ROW, len(part)))  # (rows, values in a row)
        index = part_bins.view_as(rows).long()
        ones = rows.new_ones(()).expand_as(rows)
        sums += rows.new_zeros(len(rows), num_bins).scatter_add_(1, index, rows).sum(dim=0)  # by bin, then over rows
        counts += rows.new_zeros(len(rows), num_bins).scatter_add_(1, index, ones).sum(dim=0)
    return sums / counts.clamp_min(1)
