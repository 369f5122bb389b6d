"""Measures the all-reduce of `hardware/averaging.py` on real workers, before their clock starts."""

import statistics
import time

import torch
import torch.distributed as dist

from hardware.averaging import count_shard_bytes, join_shard_holders
from harness.core.contract.place import Place
from harness.core.worker.program import Program

MOST_BYTES = 32 << 20  # a larger shard counts as several buckets of this size, which needs less memory and time
TIMINGS = 3


def measure_averaging_s(program: Program, place: Place) -> float:
    """Return the median seconds of the all-reduce. All workers must call this function together."""
    group = join_shard_holders(program, place.rank, place.num_workers)
    shard_bytes = count_shard_bytes(program)
    bucket = torch.zeros(-(-min(shard_bytes, MOST_BYTES) // 4), dtype=torch.float32, device=place.device)
    dist.all_reduce(bucket[:1], group=group)  # this connects the workers, and lets them start together
    place.settle()
    seconds = []
    for _ in range(TIMINGS):
        begin_s = time.perf_counter()
        dist.all_reduce(bucket, group=group)
        place.settle()
        seconds.append(time.perf_counter() - begin_s)
    return statistics.median(seconds) * max(1.0, shard_bytes / MOST_BYTES)
