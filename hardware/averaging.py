"""Times the all-reduce that would give the workers of a decentralised run the average of their models.

A run's loss is that of the average model, which no worker has. So the time to the target includes one all-reduce that
is timed apart from the run. If several workers split a replica, each reduces its shard, uncompressed, with the holders
of that shard in the other replicas.
"""

import statistics
import time
from typing import cast

import torch
import torch.distributed as dist

from harness.core.contract.place import Place
from harness.core.program.program import Program
from harness.problems.outline import shapes_of
from harness.state.parameters import trainable

MOST_BYTES = 32 << 20  # a larger shard counts as several buckets of this size, which needs less memory and time
TIMINGS = 3


def evaluates_average(program: Program, num_ranks: int) -> bool:
    """Return whether the evaluated model is the average of several replicas."""
    algorithm = program.algorithm
    # "outer" evaluates weights that all workers already share, such as DiLoCo's, and those need no average.
    is_mean = algorithm.decentralised and algorithm.known_settings.evaluate != "outer"
    has_replicas = program.workers(num_ranks) > program.preflight.replica_size  # the workers that split one replica
    return is_mean and has_replicas and len(algorithm.seeds(program.seed)) == 1  # several seeds make an ensemble


def count_shard_bytes(program: Program) -> int:
    """Return one worker's share of the bytes of its replica's trainable parameters."""
    if program.timed_as is None:
        model_bytes = program.problem.model_facts.trained_bytes
    else:  # a small model trains, but the clock charges the times and bytes of the larger model `timed_as`
        model_bytes = sum(tensor.nbytes for tensor in trainable(shapes_of(program.timed_as.problem)).values())
    replica_size = program.preflight.replica_size
    return (model_bytes + replica_size - 1) // replica_size


def join_shard_holders(program: Program, rank: int, num_ranks: int) -> dist.ProcessGroup | None:
    """Return the process group of the workers that hold this worker's shard; None if it is the default group."""
    size = program.preflight.replica_size  # the number of workers that split one replica
    holders = list(range(rank % size, program.workers(num_ranks), size))
    if len(holders) == dist.get_world_size():
        return None
    return cast(dist.ProcessGroup, dist.new_group(holders, use_local_synchronization=True))


def measure_averaging_s(program: Program, place: Place) -> float:
    """Return the median wall seconds of the all-reduce. All real workers must call this function together."""
    group = join_shard_holders(program, place.rank, place.num_workers)
    shard_bytes = count_shard_bytes(program)
    num_floats = (min(shard_bytes, MOST_BYTES) + 3) // 4  # 4 bytes each, rounded up
    bucket = torch.zeros(num_floats, dtype=torch.float32, device=place.device)
    dist.all_reduce(bucket[:1], group=group)  # this connects the workers, and lets them start together
    place.settle()  # waits until the device has finished
    seconds = []
    for _ in range(TIMINGS):
        begin_s = time.perf_counter()
        dist.all_reduce(bucket, group=group)
        place.settle()
        seconds.append(time.perf_counter() - begin_s)
    num_buckets = max(1.0, shard_bytes / MOST_BYTES)
    return statistics.median(seconds) * num_buckets
