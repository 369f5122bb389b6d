"""Cuts a chain of layers into stages that take equally long.

    c_1 .. c_n: the cost of each layer

A pipeline is as fast as its slowest stage: of all ways to cut the chain we take the one whose largest sum of costs is
least, by dynamic programming. (torchgpipe, Kim et al., arXiv:2004.09910, uses the partition of Barany and Grinberg,
"Block partitions of sequences", 2015, whose sums differ by no more than the costliest layer.) The cost of a layer
depends on `balance`:

    layers       1
    blocks       1, and a quarter for the first and the last: an embedding and a head, as Megatron-LM cuts
    parameters   the number of its parameters
    flops        the flops of its forward pass, by torch's flop counter; 0 without matmuls
    measured     seconds of one forward and one backward pass, by the run's own clock
"""

from collections.abc import Callable, Sequence
from functools import lru_cache
from itertools import accumulate, pairwise
from typing import Literal

import torch
from torch import nn

Balance = Literal["layers", "blocks", "parameters", "flops", "measured"]


def partition_layers(costs: Sequence[float], num_parts: int) -> list[range]:
    """Partition layers into consecutive, non-empty parts, minimising the cost of the most expensive part.

    Ties are broken by the sum of squared costs, among the partitions that extend a best partition of a prefix.

    Args:
        costs: the cost of each layer, >= 0. There must be at least `num_parts` layers.

    >>> partition_layers([1, 1, 1, 3, 1], 3)
    [range(0, 3), range(3, 4), range(4, 5)]
    """
    return list(_find_best_partition(tuple(costs), num_parts))


@lru_cache(64)  # all ranks of a simulation call this with the same arguments
def _find_best_partition(costs: tuple[float, ...], num_parts: int) -> list[range]:
    sums = [0.0, *accumulate(costs)]
    # `best[n]` is the best partition of the first n layers into as many parts as the loop has run. It is a tuple of
    # (the largest cost of a part, the sum of the squared costs, the boundaries), so that `min` compares in this order.
    best: dict[int, tuple[float, float, tuple[int, ...]]] = {0: (0.0, 0.0, (0,))}
    for _ in range(num_parts):
        extended = {}  # the best partitions with one more part, which has the layers from `start` to `end`
        for end in range(min(best) + 1, len(sums)):
            candidates = []
            for start, (largest, squares, boundaries) in best.items():
                if start < end:
                    cost = sums[end] - sums[start]
                    candidates.append((max(largest, cost), squares + cost**2, (*boundaries, end)))
            extended[end] = min(candidates)
        best = extended
    _, _, boundaries = best[len(costs)]
    return [range(start, end) for start, end in pairwise(boundaries)]


def count_parameters(layer: nn.Module) -> int:
    """Return the number of a layer's parameters."""
    return sum(parameter.numel() for parameter in layer.parameters())


def time_layers(layers: Sequence[nn.Module], inputs: torch.Tensor, read_clock: Callable[[], float]) -> list[float]:
    """Return the seconds of one forward and one backward pass of each layer, after an untimed warm-up.

    Args:
        read_clock: waits for the device, and returns the time.
    """
    measured = []
    for layer in layers:
        for _ in range(2):  # the first round is the warm-up, whose times the second round overwrites
            copied = inputs.clone()  # a layer may overwrite its input
            begin_s = read_clock()
            outputs = layer(copied)
            if outputs.requires_grad:
                outputs.sum().backward()
            end_s = read_clock()
        layer.zero_grad()
        measured.append(end_s - begin_s)
        inputs = outputs.detach().requires_grad_(outputs.requires_grad)
    return measured
