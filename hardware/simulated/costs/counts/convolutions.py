"""The sizes of the passes of a convolution, in any number of dimensions."""

from itertools import compress
from math import prod
from typing import Any, Literal, NamedTuple

from torch import Tensor

Result = Literal["output", "input gradient", "weight gradient"]


class Convolution(NamedTuple):
    """One pass of a convolution. A transposed convolution is the input gradient of an ordinary one.

    Args:
        result: what the pass computes.
        in_channels, out_channels: the channels of one group.
        in_pixels, out_pixels: the positions of all samples.
        window: the size of the filter in each dimension.
        is_strided: whether the filter skips positions.
        is_channels_last: whether the channels of a position are adjacent in memory.
        itemsize: the bytes of an element.
    """

    result: Result
    groups: int
    in_channels: int
    out_channels: int
    in_pixels: int
    out_pixels: int
    window: tuple[int, ...]
    is_strided: bool
    is_channels_last: bool
    itemsize: int

    @property
    def taps(self) -> int:
        """The number of positions in the filter."""
        return prod(self.window)

    @property
    def flops(self) -> int:
        """The floating-point operations of all groups."""
        return 2 * self.groups * self.in_channels * self.out_channels * self.taps * self.out_pixels

    @property
    def moved_bytes(self) -> int:
        """The bytes of input, weights and output, without the inputs that a stride skips."""
        pixels = self.in_pixels if self.result == "input gradient" else min(self.in_pixels, self.out_pixels * self.taps)
        weights = self.in_channels * self.out_channels * self.taps
        return self.itemsize * self.groups * (pixels * self.in_channels + weights + self.out_pixels * self.out_channels)


def list_passes(name: str, inputs: tuple, output: Any) -> list[Convolution]:
    """Return the passes of a call of torch's `convolution` or `convolution_backward`."""
    is_backward = name == "convolution_backward"
    arguments = inputs[1:] if is_backward else inputs  # the backward operator takes the output's gradient first
    x, weight, _bias, stride, _padding, _dilation, is_transposed, _output_padding, groups = arguments[:9]
    y = inputs[0] if is_backward else output  # the output or its gradient, which has the same shape
    is_nhwc = is_channels_last(x) or is_channels_last(weight)
    results: list[Result] = ["output", "input gradient", "weight gradient"]
    if is_transposed:  # describe it as the ordinary convolution from y to x, in which two passes trade places
        x, y = y, x
        results = ["input gradient", "output", "weight gradient"]
    # The last argument of the backward operator says whether it computes the gradients of input, weight and bias.
    are_wanted = [False, *inputs[-1][:2]] if is_backward else [True, False, False]  # for each of `results`
    channels = weight.size(1), weight.size(0) // groups  # in and out, of one group
    pixels = _count_pixels(x), _count_pixels(y)
    window = tuple(weight.shape[2:])
    is_strided = prod(stride) > 1
    passes = compress(results, are_wanted)
    return [Convolution(kind, groups, *channels, *pixels, window, is_strided, is_nhwc, x.itemsize) for kind in passes]


def is_channels_last(images: Tensor) -> bool:
    """Return whether a tensor has the strides of `torch.channels_last`, and not also those of a contiguous one."""
    return images.stride(1) == 1 and not images.is_contiguous()


def _count_pixels(images: Tensor) -> int:
    return images.size(0) * prod(images.shape[2:])
