"""Simulates the all-reduce of `hardware/averaging.py`, apart from the run."""

from dataclasses import replace

import torch
import torch.distributed as dist

from hardware.averaging import count_shard_bytes, join_shard_holders
from hardware.simulated.execution.description import Description
from hardware.simulated.execution.place import SimulatedPlace
from hardware.simulated.execution.restarts import since
from harness.core.program.program import Program
from harness.errors import TwinclockError


def simulate_averaging_s(hardware: Description, program: Program, start_s: float) -> float:
    """Return the virtual seconds of the all-reduce, on the network as it is from `start_s` on."""
    steady = hardware.even()  # without jitter, stragglers, faults or other traffic
    try:
        return _simulate_s(replace(steady, network=since(hardware, start_s).network), program)
    except TwinclockError:  # a link has broken for good, though the run itself has not needed it
        return _simulate_s(steady, program)


def _simulate_s(hardware: Description, program: Program) -> float:
    num_ranks = hardware.workers_offered
    num_workers = program.workers(num_ranks)
    shard_bytes = count_shard_bytes(program)
    tensors = [torch.zeros(1) for _ in range(num_workers)]  # `sizing` below gives their all-reduce the size of a shard

    def reduce_shard(place: SimulatedPlace) -> None:
        if place.rank < num_workers:
            dist.all_reduce(tensors[place.rank], group=join_shard_holders(program, place.rank, num_ranks))

    simulation = hardware.simulation(program.seed, num_servers=program.servers())
    simulation.machine.fabric.sizing = lambda kind, ranks, size: (shard_bytes, shard_bytes)
    simulation.run(reduce_shard, lambda: None, num_workers)
    if simulation.failure is not None:
        raise simulation.failure
    return max(place.finish_s for place in simulation.places)
