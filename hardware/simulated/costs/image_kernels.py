"""The time of convolutions, BatchNorm and pooling on a GPU, by their shapes and their memory format.

The constants are fitted to published timings of single operators, and are assumed to hold on every GPU, relative to its
rates. The sources are repositories on GitHub. These kernels hide only a part of their loads behind their
arithmetic, so they take the root of the sum of the squares of both times.
"""

from collections.abc import Callable
from math import ceil, hypot, prod
from typing import Any, NamedTuple

from hardware.simulated.costs.counts.convolutions import Convolution, is_channels_last, list_passes
from hardware.simulated.costs.counts.matmuls import Matmul
from hardware.simulated.costs.counts.operands import nbytes, tensors
from hardware.simulated.costs.gpu.kernels import TILE
lazy from hardware.simulated.costs.compute import Roofline

# cuDNN's convolutions: fitted to 701 timings on V100 and A100; the median residual is 18%.
# The timings are from baidu-research/DeepBench (results/train) and xwang233/code-snippet.
_EFFICIENCY = {"output": 0.83, "input gradient": 0.83, "weight gradient": 0.59}  # of the rate of large matmuls
_PASS_S = 1.3e-5  # for the small kernels that prepare a pass
# A wave is one tile of work on each multiprocessor. A weight gradient loses none, as it splits its sum among them all.
_IDLE_WAVES = 0.2  # the waves that are lost at the end of a pass, while some multiprocessors have nothing left to do
_STRIDED_SLOWDOWN = 1.7  # the factor by which a stride slows an input gradient
_WINOGRAD_SPEEDUP = 2.5  # of 3 x 3 filters without tensor cores (Lavin and Gray, CVPR 2016)
_WINOGRAD_CHANNELS = {"output": 32, "input gradient": 32, "weight gradient": 128}  # the fewest with which it pays
_TRANSPOSING_PASSES = 3.7  # over all operands, to bring them into channels last for tensor cores, and back

# cuDNN's BatchNorm on V100 and A100 (xwang233/code-snippet). With channels first, one thread block has a whole channel.
_NORM_PASSES = {"forward": 3, "backward": 5}  # over a tensor of the input's size: the sums need a pass of their own
_NORM_ELEMENT_S = {"forward": 6.0e-10, "backward": 1.55e-9}  # the seconds in which such a block handles one element
_NORM_BLOCKS = 2  # the thread blocks that are assumed to run at this rate on one multiprocessor

# The costs of kernels in which a thread goes through one window, in units of 1 / `strided_elements_per_s`.
_WINDOW_COST = 3.0  # pooling and depthwise convolutions on an H100 (ScalingIntelligence/KernelBench, results/timing)
# The cost of a tap, which is one position in a window. The forward cost is from the same timings, and the backward
# cost from depthwise convolutions on a V100 (msr-fiddle/pipedream, profiler).
_TAP_COSTS = {"forward": 0.22, "backward": 0.48}
_CUDNN_TAP_COST = 0.1  # depthwise convolutions of 16 bits (pytorch/pytorch, pull requests 91735 and 129609)


class Rates(NamedTuple):
    """The rates at which a GPU runs one call.

    Args:
        flops_per_s: the rate of large matmuls in the precision of the call.
        uses_tensor_cores: whether that precision runs on tensor cores.
        strided_elements_per_s: see `Kernels`.
        is_compiled: whether a compiler has chosen the memory format, which is then channels last.
    """

    flops_per_s: float
    uses_tensor_cores: bool
    bytes_per_s: float
    strided_elements_per_s: float
    multiprocessors: int
    is_compiled: bool


def price_image_kernel(roofline: Roofline, operator: Any, inputs: tuple, output: Any) -> float:
    """Return the seconds that an operator of `IMAGE_KERNELS` runs on a GPU."""
    assert roofline.kernels is not None and roofline.gpu is not None
    packet = operator.overloadpacket
    name = packet.__name__
    dtype = inputs[0].dtype
    precision = roofline.precision_of(str(dtype).removeprefix("torch."), packet)
    rates = Rates(
        flops_per_s=roofline.reached(dtype, packet) * roofline.operator_efficiency.get(name, 1.0),
        uses_tensor_cores=precision not in ("float32", "float64"),
        bytes_per_s=roofline.memory_bytes_per_s,
        strided_elements_per_s=roofline.kernels.strided_elements_per_s,
        multiprocessors=roofline.gpu.num_multiprocessors,
        is_compiled=roofline.fused is True,
    )
    return IMAGE_KERNELS[name](rates, name, inputs, output)


def _price_convolution(rates: Rates, name: str, inputs: tuple, output: Any) -> float:
    """Return the seconds of all passes of a call, and of the separate kernel for the bias or its gradient."""
    seconds = sum(_price_pass(rates, convolution) for convolution in list_passes(name, inputs, output))
    if name == "convolution_backward":
        wants_bias_gradient = inputs[-1][2]  # the last argument says which gradients are computed
        return seconds + (inputs[0].nbytes / rates.bytes_per_s if wants_bias_gradient else 0.0)
    if inputs[2] is None or rates.is_compiled:  # `inputs[2]` is the bias
        return seconds
    return seconds + max(2 * output.nbytes / rates.bytes_per_s, output.numel() / rates.strided_elements_per_s)


def _price_pass(rates: Rates, convolution: Convolution) -> float:
    """Return the seconds of one pass of a convolution. Tensor cores need its operands with channels last."""
    move_s = convolution.moved_bytes / rates.bytes_per_s
    if convolution.in_channels == 1 and convolution.groups > 1:  # a depthwise convolution
        return max(move_s, _price_depthwise(rates, convolution))
    seconds = _PASS_S + hypot(move_s, _count_flops(rates, convolution) / rates.flops_per_s)
    is_matmul = convolution.taps == 1 and not convolution.is_strided
    has_fast_layout = convolution.is_channels_last or rates.is_compiled or is_matmul
    if rates.uses_tensor_cores and not has_fast_layout:
        seconds += _TRANSPOSING_PASSES * move_s
    return seconds


def _count_flops(rates: Rates, convolution: Convolution) -> float:
    """Return the flops of a large matmul that takes as long as a pass computes."""
    result = convolution.result
    matmul = _pad_to_matmul(convolution, rates.uses_tensor_cores)
    flops = matmul.flops / _EFFICIENCY[result]
    if result != "weight gradient":
        flops += _IDLE_WAVES * rates.multiprocessors * Matmul(1, TILE, matmul.k, TILE).flops
    if convolution.is_strided:
        return flops * _STRIDED_SLOWDOWN if result == "input gradient" else flops
    is_wide = min(convolution.in_channels, convolution.out_channels) >= _WINOGRAD_CHANNELS[result]
    is_winograd = convolution.window == (3, 3) and is_wide and not rates.uses_tensor_cores
    return flops / _WINOGRAD_SPEEDUP if is_winograd else flops


def _pad_to_matmul(convolution: Convolution, uses_tensor_cores: bool) -> Matmul:
    """Return a pass as an implicit matmul for each group (Chetlur et al., arXiv:1410.0759), in whole tiles."""
    inputs = convolution.in_channels
    outputs = convolution.out_channels
    if uses_tensor_cores:
        inputs = _round_up(inputs, 4 if inputs <= 4 else 8)
        outputs = _round_up(outputs, 8)
    m, k, n = {
        "output": (convolution.out_pixels, inputs * convolution.taps, outputs),
        "input gradient": (convolution.out_pixels, outputs * convolution.taps, inputs),
        "weight gradient": (inputs * convolution.taps, convolution.out_pixels, outputs),
    }[convolution.result]
    smallest_tile = 64 if uses_tensor_cores else 32
    return Matmul(convolution.groups, _round_up(m, smallest_tile), k, _round_up(n, smallest_tile))


def _price_depthwise(rates: Rates, convolution: Convolution) -> float:
    pixels = convolution.in_pixels if convolution.result == "input gradient" else convolution.out_pixels
    windows = pixels * convolution.groups * convolution.out_channels
    direction = "forward" if convolution.result == "output" else "backward"
    tap_cost = _CUDNN_TAP_COST if convolution.itemsize == 2 else _TAP_COSTS[direction]
    return windows * (_WINDOW_COST + tap_cost * convolution.taps) / rates.strided_elements_per_s


def _price_batch_norm(rates: Rates, name: str, inputs: tuple, output: Any) -> float:
    direction = "backward" if name.endswith("_backward") else "forward"
    images = inputs[1 if direction == "backward" else 0]  # the backward operator takes the output's gradient first
    pass_s = images.nbytes / rates.bytes_per_s
    is_training = inputs[7 if direction == "backward" else 5]  # the argument `train` or `training`
    if not is_training:
        return (3 if direction == "backward" else 2) * pass_s  # evaluation needs no pass for the batch's statistics
    move_s = _NORM_PASSES[direction] * pass_s
    if is_channels_last(images) or prod(images.shape[2:]) == 1 or rates.is_compiled:  # channels are adjacent in memory
        return move_s
    blocks = min(images.size(1), _NORM_BLOCKS * rates.multiprocessors)  # the channels that are worked on at once
    return hypot(move_s, images.numel() / blocks * _NORM_ELEMENT_S[direction])


def _price_pooling(rates: Rates, name: str, inputs: tuple, output: Any) -> float:
    """Return the seconds of a kernel with one thread for each element of its result."""
    is_backward = name.endswith("_backward")
    result = output[0] if isinstance(output, tuple) else output  # max pooling also returns indices
    kernel_size = inputs[2 if is_backward else 1]  # the backward operator takes the output's gradient first
    num_dims = 3 if "3d" in name else 2
    taps = prod(kernel_size) if len(kernel_size) > 1 else kernel_size[0] ** num_dims
    windows = (inputs[0] if is_backward else result).numel()  # one for each element of the forward output
    cost = _WINDOW_COST * result.numel() + _TAP_COSTS["backward" if is_backward else "forward"] * taps * windows
    return max(nbytes(tensors((inputs[0], output))) / rates.bytes_per_s, cost / rates.strided_elements_per_s)


def _round_up(length: int, step: int) -> int:
    return ceil(length / step) * step


_POOLS = "max_pool2d_with_indices", "max_pool3d_with_indices", "avg_pool2d", "avg_pool3d"
# The function that returns the seconds of a call, by torch's name of its operator.
IMAGE_KERNELS: dict[str, Callable[[Rates, str, tuple, Any], float]] = dict.fromkeys(_POOLS, _price_pooling)
IMAGE_KERNELS |= {"convolution": _price_convolution, "native_batch_norm": _price_batch_norm}
IMAGE_KERNELS |= {f"{name}_backward": price for name, price in IMAGE_KERNELS.items()}
