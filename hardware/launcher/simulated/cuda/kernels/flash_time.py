"""The seconds that the operators of `flash.py` run: attention is priced by the pairs of queries and keys that meet.

FlashAttention-2 has the rates of the kernel `flash`, and FlashAttention-3 those of the GPU's `kernels.attention`.
If the lengths of the sequences are fake tensors, all sequences count as equally long.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import replace
from math import prod
from typing import Any

import numpy as np
import torch
from torch import Tensor

from hardware.launcher.simulated.cuda.kernels import flash
from hardware.launcher.simulated.fake import values
from hardware.launcher.simulated.timing.notes import note
from hardware.simulated.costs.compute import Roofline
from hardware.simulated.costs.counts.matmuls import AttentionPass
from harness.environment.torch_private import FakeTensor, _disable_current_modes

_SECOND_VERSION = "flash"  # the name of FlashAttention-2 in hardware.compute.kernels


def visible_pairs(num_queries: int, num_keys: int, before: int, after: int) -> int:
    """Return the number of scores within one sequence's window; `AttentionOptions` explains `before` and `after`.

    >>> visible_pairs(4, 4, -1, -1), visible_pairs(4, 4, -1, 0), visible_pairs(4, 4, 1, 0), visible_pairs(1, 9, -1, 0)
    (16, 10, 7, 9)
    """
    positions = np.arange(num_keys - num_queries, num_keys)
    first = np.zeros_like(positions) if before < 0 else np.maximum(positions - before, 0)
    end = num_keys if after < 0 else np.minimum(positions + after + 1, num_keys)
    return int(np.maximum(end - first, 0).sum())


def _read_values(tensor: Tensor | None) -> list[int] | None:
    """Return the values of a tensor at no cost; None if there is no tensor, or it is a fake tensor."""
    if tensor is None:
        return None
    if isinstance(tensor, FakeTensor) or values.state(tensor) != values.TRUE:
        note("flash_attn got lengths in fake tensors, and is timed for equal sequences that fill their tensors")
        return None
    with _disable_current_modes():
        return tensor.tolist()


def _list_lengths(tensor: Tensor, starts: Tensor | None) -> list[int]:
    """Return each sequence's length. `starts` has the offsets of packed sequences, or is None for a plain batch."""
    if starts is None:
        return [tensor.size(1)] * len(tensor)
    count = len(starts) - 1
    offsets = _read_values(starts)
    return [len(tensor) // count] * count if offsets is None else np.diff(offsets).tolist()


def _time_computing_s(
    roofline: Roofline, query: Tensor, value: Tensor, sizes: Iterable[tuple[int, int]], args: tuple, is_backward: bool
) -> float:
    """Return the seconds in which a pass computes; `sizes` has the (queries, keys) of each sequence."""
    # The options are the last arguments of each operator.
    options = flash.AttentionOptions(*args[-len(flash.AttentionOptions._fields) :])
    kernels = roofline.kernels
    counts = Counter(size for size in sizes if min(size) > 0)  # the number of sequences of each size, if not empty
    if not counts:
        return 0.0
    if options.version == 2 and kernels is not None and _SECOND_VERSION in kernels.attention_forward:
        roofline = replace(roofline, kernels=replace(kernels, attention=_SECOND_VERSION))
    pairs = sum(count * visible_pairs(*size, options.before, options.after) for size, count in counts.items())
    num_queries = sum(count * queries for (queries, _), count in counts.items())
    longest_keys = max(keys for _, keys in counts)
    lengths = num_queries / counts.total(), longest_keys, pairs / num_queries  # queries, keys, visible keys per query
    heads = counts.total() * query.size(-2)  # all sequences are priced as one batch of sequences with these lengths
    attention = AttentionPass(
        heads, *lengths, key_size=query.size(-1), value_size=value.size(-1), is_backward=is_backward
    )
    return roofline.attention_s(attention, roofline.reached(query.dtype, torch.ops.aten.mm))


def _time_moving_s(roofline: Roofline, *operands: Any) -> float:
    return sum(operand.nbytes for operand in operands if isinstance(operand, Tensor)) / roofline.memory_bytes_per_s


def _time_attention_s(roofline: Roofline, args: tuple, results: tuple) -> float:
    """Return the seconds of a forward or backward pass: those of computing or of memory traffic, whichever are more."""
    query, key, value, starts, key_starts, key_lengths = args[:6]
    sizes = zip(_list_lengths(query, starts), _read_values(key_lengths) or _list_lengths(key, key_starts), strict=True)
    is_backward = isinstance(args[6], Tensor)  # the gradient; a forward pass has its first option there
    computing_s = _time_computing_s(roofline, query, value, sizes, args, is_backward)
    return max(computing_s, _time_moving_s(roofline, *args, *results))


def _time_cached_s(roofline: Roofline, args: tuple, results: tuple) -> float:
    """Return the seconds of attention over a cache, of which it reads only the keys in the window."""
    query, cached_keys, cached_values, new_key, new_value, lengths, pages, _version, _scale, before = args[:10]
    capacity = cached_keys.size(1) * (1 if pages is None else pages.size(1))  # keys a page, times pages a sequence
    num_new = 0 if new_key is None else new_key.size(1)
    filled = [min(capacity, length + num_new) for length in _read_values(lengths) or [capacity] * len(query)]
    num_read = sum(length if before < 0 else min(length, before + query.size(1)) for length in filled)
    read_bytes = num_read * sum(prod(cache.shape[2:]) * cache.itemsize for cache in (cached_keys, cached_values))
    moving_s = _time_moving_s(roofline, query, new_key, new_value, *results) + read_bytes / roofline.memory_bytes_per_s
    sizes = ((query.size(1), length) for length in filled)
    return max(_time_computing_s(roofline, query, cached_values, sizes, args, is_backward=False), moving_s)


SECONDS: dict[Any, Callable[[Roofline, tuple, Any], float]] = {
    flash.FORWARD: _time_attention_s,
    flash.BACKWARD: _time_attention_s,
    flash.CACHED: _time_cached_s,
    flash.ROTARY: lambda roofline, args, output: _time_moving_s(roofline, *args, output),
}
