"""Counts the cycles of those of torch's CPU kernels that neither the flop rate nor the memory bandwidth limits.

Such a kernel handles one element at a time, computes indices, branches on values, or calls a function like `log`. Its
count is the number of its innermost steps, times the cycles of such a step in round figures. The count is a lower limit
of the operator's time, so a calibration that has measured more for an operator keeps its value.
On a Xeon (2.0 GHz), the prices of 105 common layers were off by a factor of 1.4 in the median, and 3.1 at worst.
"""

from collections.abc import Callable, Mapping
from functools import cache, partial
from math import log2, prod
from typing import Any

from torch import Tensor

from hardware.simulated.costs.counts.convolutions import is_channels_last, list_passes
from hardware.simulated.costs.counts.matmuls import attention_of, list_argument_names, list_trilinear_sizes

FLOPS_PER_CYCLE = 32  # in float32, of two AVX2 units or one of AVX-512; it turns a device's flop rate into its clock
_LANES = 8  # the channels that a kernel handles at once if they are adjacent in memory
_KEY_BLOCK = 512  # causal attention skips only whole blocks of this many keys

_SCALAR = 8  # the cycles to read one element, compute with it, and write it
_TRANSCENDENTAL = 24  # the cycles of a scalar `exp` or `log`, or of one random number
_WINDOW = 32  # the cycles to find the bounds of a pooling window
_TAP = 4  # the cycles to add one element of a window, or one neighbour of an interpolation
_BRANCH = 12  # the cycles of a comparison whose outcome the processor often mispredicts

# The arguments of a call by their names in torch's schema, followed by its first "result", its "operator", and the
# "flops_per_cycle" of the device's fastest dtype.
Arguments = Mapping[str, Any]
Count = Callable[[Arguments], float]


def time_cycles(flops_per_s: Mapping[str, float], operator: Any, inputs: tuple, options: Mapping, output: Any) -> float:
    """Return the least seconds of a call on a CPU with these flop rates; 0 if its cycles are not counted."""
    count = find_count(operator)
    if count is None:
        return 0.0
    arguments = dict(zip(list_argument_names(operator), inputs, strict=False), **options)
    arguments["result"] = output[0] if isinstance(output, list | tuple) else output
    arguments["operator"] = operator
    float32_per_s = flops_per_s.get("float32") or 2 * min(flops_per_s.values())
    arguments["flops_per_cycle"] = FLOPS_PER_CYCLE * max(flops_per_s.values()) / float32_per_s
    return count(arguments) * FLOPS_PER_CYCLE / float32_per_s


@cache
def find_count(operator: Any) -> Count | None:
    """Return the function that counts the cycles of an operator; None if it has none."""
    return _COUNTS.get(operator.overloadpacket.__name__.removesuffix("_")) if operator.namespace == "aten" else None


def _count_elements(cycles: float, call: Arguments) -> float:
    """Count the same cycles for each element of the largest tensor."""
    return cycles * max(argument.numel() for argument in call.values() if isinstance(argument, Tensor))


def _count_gelu(call: Arguments) -> float:
    return _count_elements(_SCALAR, call) if call.get("approximate") == "tanh" else 0.0


def _count_power(call: Arguments) -> float:
    """Count a power. Those with the simplest exponents are multiplications and roots."""
    exponent = call["exponent"]
    is_simple = not isinstance(exponent, Tensor) and exponent in (-2, -1, -0.5, 0, 0.5, 1, 2, 3)
    return 0.0 if is_simple else _count_elements(2 * _SCALAR, call)


def _count_extremum(call: Arguments) -> float:
    """Count `max` or `min`, which are scalar loops if they also return the positions."""
    return _count_elements(_SCALAR, call) if "dim" in call else 0.0


def _count_sort(call: Arguments) -> float:
    values = call["self"]
    length = values.size(call.get("dim", -1)) if values.dim() else 1
    return _BRANCH * values.numel() * log2(max(1, length))


def _count_fft(call: Arguments) -> float:
    values = max(call["self"], call["result"], key=Tensor.numel)
    return values.numel() * log2(max(1, prod(values.size(dim) for dim in call["dim"]))) / 2


def _count_batch_norm(call: Arguments) -> float:
    """Count the statistics of a batch, which are summed in double precision."""
    images = call["input"]
    return _SCALAR * images.numel() if call["training"] and images.stride(1) != 1 else 0.0


def _count_windows(images: Tensor, windows: Tensor, cycles: float) -> float:
    """Count the same cycles for each element of `windows`, or for each vector of channels if the layout has such."""
    return cycles * windows.numel() / (_LANES if images.dim() > 3 and is_channels_last(images) else 1)


def _count_pooling(tap_cycles: int, dimensions: int, call: Arguments) -> float:
    images = call["self"]
    windows = call.get("grad_output", call["result"])
    if "kernel_size" in call:
        taps = prod(call["kernel_size"]) ** (dimensions // len(call["kernel_size"]))
    else:
        taps = max(1, images.numel() // max(1, windows.numel()))
    return _count_windows(images, windows, _WINDOW + tap_cycles * taps)


def _count_interpolation(taps: int, call: Arguments) -> float:
    points = call.get("grad_output", call["result"])
    return _count_windows(points, points, _TAP * (1 + taps))


def _count_convolution(call: Arguments) -> float:
    """Count the passes of oneDNN, which copies all operands into a layout of its own before it computes, or after.

    With one channel in a group, it has vector kernels for the weight gradient of small filters only.
    """
    operator = call["operator"]
    inputs = tuple(call[name] for name in list_argument_names(operator))
    cycles = 0.0
    for conv in list_passes(operator.overloadpacket.__name__, inputs, call["result"]):
        if not conv.is_channels_last:
            cycles += conv.flops / call["flops_per_cycle"] + 2 * conv.moved_bytes / conv.itemsize
        is_depthwise = conv.groups > 1 and conv.in_channels == 1
        if is_depthwise and conv.result == "weight gradient" and max(conv.window) > 3:
            cycles += _TAP * conv.flops / 2
    return cycles


def _count_causal_attention(call: Arguments) -> float:
    """Count the flops of all blocks of keys that are not masked as a whole."""
    if not call.get("is_causal"):
        return 0.0
    attention = attention_of(call["operator"], (), call)
    computed = attention._replace(visible=min(attention.keys, (attention.keys + _KEY_BLOCK) / 2))
    return computed.flops / call["flops_per_cycle"]


def _count_bags(call: Arguments) -> float:
    """Count the lookup of bags, which has a vector kernel unless it takes their maxima."""
    return _SCALAR * call["indices"].numel() * call["weight"].size(1) if call.get("mode") == 2 else 0.0  # 2 is "max"


def _count_bag_gradients(call: Arguments) -> float:
    return 0.0 if call["sparse"] else _TAP * call["indices"].numel() * call["grad"].size(1)


def _count_distances(call: Arguments) -> float:
    return 2 * call.get("cdist", call["result"]).numel() * call["x1"].size(-1)


def _count_alignments(functions: int, call: Arguments) -> float:
    """Count CTC: `functions` calls of `exp` or `log` for each time and state. A state is a label or a blank."""
    alphas = call["log_probs"].size(0) * (2 * call["targets"].numel() + call["log_probs"].size(1))
    return _TRANSCENDENTAL * functions * alphas


def _count_trilinear(call: Arguments) -> float:
    """Count the product of the first two operands, which torch writes out before it multiplies by the third."""
    sizes = list_trilinear_sizes(tuple(call.values()))
    summed = set(call["sumdim"]) & set(call["expand3"])
    return 2 * prod(size for dimension, size in enumerate(sizes) if dimension not in summed)


def _map_names(count: Count, names: str) -> dict[str, Count]:
    return dict.fromkeys(names.split(), count)


_SCALAR_LOOPS = """
    _prelu_kernel_backward argmax argmin binary_cross_entropy_backward col2im cummax cummin elu im2col
    log_sigmoid_forward multi_margin_loss pixel_shuffle pixel_unshuffle reflection_pad1d_backward
    reflection_pad2d_backward reflection_pad3d_backward replication_pad1d_backward replication_pad2d_backward
    replication_pad3d_backward softplus
"""
_LONG_LOOPS = "binary_cross_entropy_with_logits mish mish_backward multi_margin_loss_backward std std_mean var var_mean"
_RANDOM = "normal rand rand_like randint randint_like randn randn_like random randperm uniform"
# The input elements that each kind of interpolation reads for one output element.
_NEIGHBOURS = {"nearest1d": 1, "nearest2d": 1, "nearest3d": 1, "linear1d": 2, "bilinear2d": 4, "trilinear3d": 8}
_NEIGHBOURS |= {"bicubic2d": 16}

_COUNTS: dict[str, Count] = {  # by torch's name, without the underscore of an operator that works in place
    **_map_names(partial(_count_elements, _TAP), "cumprod cumsum"),
    **_map_names(partial(_count_elements, _SCALAR), _SCALAR_LOOPS),
    **_map_names(partial(_count_elements, 2 * _SCALAR), _LONG_LOOPS),
    **_map_names(partial(_count_elements, 2 * _BRANCH), "kthvalue median topk"),
    **_map_names(partial(_count_elements, _TRANSCENDENTAL), f"{_RANDOM} xlogy"),
    **_map_names(partial(_count_elements, 2 * _TRANSCENDENTAL), "bernoulli exponential multinomial native_dropout"),
    **_map_names(partial(_count_elements, 3 * _TRANSCENDENTAL), "binary_cross_entropy"),
    **_map_names(_count_gelu, "gelu gelu_backward"),
    **_map_names(_count_extremum, "max min"),
    **_map_names(_count_fft, "_fft_c2c _fft_c2r _fft_r2c"),
    **_map_names(_count_convolution, "convolution convolution_backward"),
    **_map_names(_count_bags, "_embedding_bag _embedding_bag_forward_only"),
    **_map_names(_count_distances, "_cdist_backward _cdist_forward"),
    **_map_names(partial(_count_interpolation, 4), "grid_sampler_2d grid_sampler_2d_backward"),
    **_map_names(partial(_count_interpolation, 8), "grid_sampler_3d grid_sampler_3d_backward"),
    "_ctc_loss": partial(_count_alignments, 4),
    "_ctc_loss_backward": partial(_count_alignments, 7),
    "_embedding_bag_backward": _count_bag_gradients,
    "_scaled_dot_product_flash_attention_for_cpu": _count_causal_attention,
    "_scaled_dot_product_flash_attention_for_cpu_backward": _count_causal_attention,
    "_trilinear": _count_trilinear,
    "native_batch_norm": _count_batch_norm,
    "pow": _count_power,
    "sort": _count_sort,
}
for _kind, _taps in _NEIGHBOURS.items():
    _COUNTS |= _map_names(partial(_count_interpolation, _taps), f"upsample_{_kind} upsample_{_kind}_backward")
for _n in (2, 3):
    _COUNTS[f"max_pool{_n}d_with_indices"] = partial(_count_pooling, _BRANCH, _n)
    _count_taps = partial(_count_pooling, _TAP, _n)
    _COUNTS |= _map_names(_count_taps, f"adaptive_max_pool{_n}d avg_pool{_n}d avg_pool{_n}d_backward")
    _COUNTS |= _map_names(_count_taps, f"_adaptive_avg_pool{_n}d _adaptive_avg_pool{_n}d_backward")
