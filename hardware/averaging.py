"""Times the all-reduce that would give the workers of a decentralised run the average of their models.

That average is evaluated, but no worker has it. So both clocks time this all-reduce apart from the run, and the time to
the target includes it. Each worker reduces its shard, uncompressed, with the holders of that shard in other replicas.
"""

import statistics
import time

import torch
import torch.distributed as dist

from harness.core.contract.place import Place
from harness.core.program.program import Program
from harness.problems.outline import shapes_of
from harness.state.parameters import trainable

MOST_BYTES = 32 << 20  # a larger shard counts as several buckets of this size, which needs less memory and time
TIMINGS = 3


def evaluates_average(program: Program, num_ranks: int) -> bool:
    """Return whether the evaluated model is the average of several replicas, and not outer weights or an ensemble."""
    algorithm = program.algorithm
    is_mean = algorithm.decentralised and algorithm.known_settings.evaluate != "outer"
    has_several = program.workers(num_ranks) > program.preflight.replica_size
    return is_mean and has_several and len(algorithm.seeds(program.seed)) == 1  # several seeds make an ensemble


def count_shard_bytes(program: Program) -> int:
    """Return one worker's share of the bytes of its replica's trainable parameters."""
    if program.timed_as is None:
        model_bytes = program.problem.model_facts.trained_bytes
    else:  # the run is charged the times and bytes of another model
        model_bytes = sum(tensor.nbytes for tensor in trainable(shapes_of(program.timed_as.problem)).values())
    replica_size = program.preflight.replica_size
    return (model_bytes + replica_size - 1) // replica_size


def join_shard_holders(program: Program, rank: int, num_ranks: int) -> dist.ProcessGroup | None:
    """Return the process group of the workers that hold this worker's shard; None if it is the default group."""
    size = program.preflight.replica_size  # the number of workers that split one replica
    holders = list(range(rank % size, program.workers(num_ranks), size))
    return None if len(holders) == dist.get_world_size() else dist.new_group(holders, use_local_synchronization=True)


def measure_averaging_s(program: Program, place: Place) -> float:
    """Return the median wall seconds of the all-reduce. All real workers must call this function together."""
    group = join_shard_holders(program, place.rank, place.num_workers)
    shard_bytes = count_shard_bytes(program)
    bucket = torch.zeros((min(shard_bytes, MOST_BYTES) + 3) // 4, dtype=torch.float32, device=place.device)
    dist.all_reduce(bucket[:1], group=group)  # this connects the workers, and lets them start together
    place.settle()  # waits until the device has finished
    seconds = []
    for _ in range(TIMINGS):
        begin_s = time.perf_counter()
        dist.all_reduce(bucket, group=group)
        place.settle()
        seconds.append(time.perf_counter() - begin_s)
    return statistics.median(seconds) * max(1.0, shard_bytes / MOST_BYTES)
