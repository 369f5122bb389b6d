"""Measures how fast a core reads its caches, and how fast all cores together read memory."""

import math
import time
from collections.abc import Iterator, Sequence
from threading import Barrier

import torch

from harness.calibration import probes
from harness.calibration.constant import MeasuredConstant
from harness.calibration.core import warm_s
from harness.calibration.memory import cache_size

LEVELS = {2: "second", 3: "third"}  # the names of cache levels
AT_LEAST = 1 << 22  # the fewest elements to move in one measurement
LARGE = 1 << 25  # the total number of elements over all cores
PASSES = 8  # each core's passes over its part


def constants(cpus: Sequence[int]) -> Iterator[MeasuredConstant]:
    """Measure `cached_bytes_per_s` and `host_bytes_per_s` once.

    Args:
        cpus: one hardware thread of each core.
    """
    for level, name in LEVELS.items():
        if size := cache_size(cpus[0], level):
            yield from _measure_cache(cpus[0], size, name)
    yield from _measure_all_cores(cpus)


def _measure_cache(cpu: int, size: int, name: str) -> Iterator[MeasuredConstant]:
    """Measure the bandwidth of a half-filled cache, since programs cache more than one operator's operands."""
    seconds: list[float] = []
    length = size // 16  # float32 input and output together fill half of the cache
    probes.on_cores([cpu], [lambda: seconds.extend((_time_negation(length), _time_negation(1)))])
    moved_s = max(seconds[0] - seconds[1], 1e-9)  # the time for one element is the overhead of the call
    how = f"torch.neg of a tensor that fills half of the {name} level cache"
    yield MeasuredConstant(f"cached_bytes_per_s.{size}", 8 * length / moved_s, how)  # 4 bytes are read and 4 written


def _time_negation(length: int) -> float:
    """Return the seconds to negate a tensor with this many elements."""
    torch.set_num_threads(1)
    numbers = torch.ones(length)
    num_calls = min(1000, math.ceil(AT_LEAST / length))
    negated = torch.empty_like(numbers)
    return warm_s(lambda: [torch.neg(numbers, out=negated) for _ in range(num_calls)]) / num_calls


def _measure_all_cores(cpus: Sequence[int]) -> Iterator[MeasuredConstant]:
    """Measure the memory bandwidth of all cores at once, each on its own tensor."""
    length = max(AT_LEAST, LARGE // len(cpus))
    barrier = Barrier(len(cpus))
    rates = list[float]()

    def body() -> None:
        torch.set_num_threads(1)
        numbers = torch.ones(length)
        barrier.wait()
        begin_s = time.perf_counter()
        for _ in range(PASSES):
            torch.neg(numbers, out=numbers)
        rates.append(8 * length * PASSES / (time.perf_counter() - begin_s))

    probes.on_cores(cpus, [body] * len(cpus))
    yield MeasuredConstant(
        "host_bytes_per_s", sum(rates), f"{len(cpus)} cores at once, each on {length >> 20} M elements"
    )
