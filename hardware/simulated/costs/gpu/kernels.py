"""The time of a GPU's kernels by their shapes.

Matmuls and attention cut their result into tiles, and each multiprocessor computes one tile at a time (NVIDIA, Matrix
Multiplication Background User's Guide, section 3; Dao, FlashAttention-2, arXiv:2307.08691, section 3.2). Three things
keep them below the rate of large matmuls: tiles that are partly empty, a fixed cost of each tile, and multiprocessors
that are idle while the last tiles finish. A matmul whose rows do not begin at multiples of 16 bytes is also limited by
its narrow loads. `experiments/benchmarks/gpu_operators.py` compares this with measurements.
"""

from collections.abc import Collection
from dataclasses import dataclass
from math import ceil, gcd, inf

import torch

from hardware.simulated.costs.counts.matmuls import AttentionPass, Matmul
from harness.errors import require
from harness.rules import Component, NonNegative, Positive, optional

TILE = 128  # rows and columns of a matmul's tile; queries of a tile of attention
UNFUSED = "unfused"
_IDLE_WAVES = 0.25  # the waves that a matmul loses at its end; less than half a wave, as libraries choose fitting tiles
_IDLE_TILES = 0.7  # at the end of attention whose tiles differ in length, in units of the longest tile
_HEAD_SIZE, _HEAD_STEP = 128, 32  # the head size to which rates refer; heads are padded to a multiple of the step
_VECTOR_BYTES = 16  # the width of the loads and stores of fast matmuls
_NORM_PASSES = {"native_layer_norm": 1, "_fused_rms_norm": 1}  # how often each norm goes over its input
_NORM_PASSES |= {f"{name}_backward": 2 for name in _NORM_PASSES}  # for the gradients of inputs and of weights
# GroupNorm's forward pass was measured on an H100 (ScalingIntelligence/KernelBench on GitHub, results/timing).
_NORM_PASSES |= {"native_group_norm": 2, "native_group_norm_backward": 2}


@dataclass(frozen=True)
class Kernels(Component):
    """The constants of a GPU's kernels. Those of attention are given for each kernel, by its name.

    Args:
        tile_s: seconds in which a multiprocessor begins a tile of a matmul and stores it.
        strided_elements_per_s: the rate of eager kernels that cannot use vector loads: norms, and elementwise operators
            that broadcast, convert dtypes or read slices.
        attention: the kernel that computes `scaled_dot_product_attention`; "unfused" for two matmuls and a softmax.
        attention_forward: the fraction of a large matmul's rate that long sequences reach with heads of size 128.
        attention_backward: the same for the backward pass.
        attention_tile_keys: the fixed cost of a tile of queries, as a number of further keys.
        attention_softmax_size: the cost of the softmax, as a number of further elements of each head.
        unaligned_flops_per_s: the rate of a multiprocessor in a matmul that loads one element at a time; None if
            alignment does not matter.
    """

    tile_s: NonNegative
    strided_elements_per_s: Positive
    attention: str
    attention_forward: dict[str, Positive]
    attention_backward: dict[str, Positive]
    attention_tile_keys: dict[str, NonNegative]
    attention_softmax_size: dict[str, NonNegative]
    unaligned_flops_per_s: Positive | None = optional(None)

    def __post_init__(self) -> None:
        super().__post_init__()
        constants = self.attention_backward, self.attention_tile_keys, self.attention_softmax_size
        complete = set(self.attention_forward).intersection(*constants)
        known_kernels = [name for name in self.attention_forward if name in complete] + [UNFUSED]
        rule = f"must be a kernel that is known for this GPU: {', '.join(known_kernels)}"
        require(self.attention in known_kernels, "hardware.compute.kernels.attention", rule, self.attention)

    def matmul_s(self, matmul: Matmul, flops_per_s: float, multiprocessors: int) -> float:
        """Return the seconds of a matmul that does not wait for loads. A wave is one tile on each multiprocessor."""
        waves = matmul.batch * _count_tiles(matmul.m) * _count_tiles(matmul.n) / multiprocessors
        wave_s = self.tile_s + 2 * TILE * TILE * matmul.k * multiprocessors / flops_per_s
        return (waves + min(waves, _IDLE_WAVES)) * wave_s

    def loaded_flops_per_s(self, left: torch.Tensor, right: torch.Tensor, multiprocessors: int) -> float:
        """Return the rate at which a matmul can load and store, given the alignment of its three matrices' rows."""
        if self.unaligned_flops_per_s is None or 1 in (*left.shape[-2:], right.size(-1), left.itemsize):
            return inf  # vectors have kernels of their own, and float8 has no slow ones: its operands are padded
        vector = _VECTOR_BYTES // left.itemsize
        elements = gcd(vector, max(left.stride()[-2:]), max(right.stride()[-2:]), right.size(-1))  # in one load
        return inf if elements == vector else elements * self.unaligned_flops_per_s * multiprocessors

    def attention_s(self, attention: AttentionPass, flops_per_s: float, multiprocessors: int) -> float:
        """Return the seconds of a pass of fused attention, given the rate of large matmuls."""
        kernel = self.attention if self.attention != UNFUSED else next(iter(self.attention_forward))
        reached = flops_per_s * (self.attention_backward if attention.is_backward else self.attention_forward)[kernel]
        softmax = self.attention_softmax_size[kernel]
        # Pad the heads and add the softmax's cost, on a scale that leaves a head of `_HEAD_SIZE` as it is.
        key_size, value_size = (
            (ceil(size / _HEAD_STEP) * _HEAD_STEP + softmax) * _HEAD_SIZE / (_HEAD_SIZE + softmax)
            for size in (attention.key_size, attention.value_size)
        )
        width = 3 * key_size + 2 * value_size if attention.is_backward else key_size + value_size
        key_s = 2 * TILE * width * multiprocessors / reached  # the seconds of one key in one tile of queries
        tiles = _count_tiles(attention.queries)
        tile_keys = attention.visible + self.attention_tile_keys[kernel]
        waves = attention.heads * tiles / multiprocessors
        if attention.visible == attention.keys and waves > 1 and tiles >= 1:  # equal tiles end in whole waves
            return key_s * ceil(waves) * tile_keys
        longest = min(attention.keys, 2 * attention.visible) * min(1.0, tiles)  # the keys of the longest tile
        return key_s * (waves * tile_keys + _IDLE_TILES * longest)

    def strided_s(self, name: str, is_elementwise: bool, operands: Collection[torch.Tensor]) -> float:
        """Return the least seconds of an eager kernel that handles one element at a time; 0 for other kernels."""
        passes = _NORM_PASSES.get(name, 0)
        if is_elementwise:
            arrays = (tensor for tensor in operands if tensor.dim())
            layouts = {(tensor.dtype, tensor.shape, _get_irregular_strides(tensor)) for tensor in arrays}
            passes = 1 if len(layouts) > 1 else 0
        if not passes:
            return 0.0
        return passes * max(tensor.numel() for tensor in operands) / self.strided_elements_per_s


def _count_tiles(length: float) -> float:
    """Return the tiles along a dimension. One that is shorter than a tile gets narrower tiles, of 16 at least."""
    return ceil(length / TILE) if length > TILE else ceil(length / 16) * 16 / TILE


def _get_irregular_strides(tensor: torch.Tensor) -> tuple[int, ...]:
    return () if tensor.is_contiguous() else tensor.stride()
