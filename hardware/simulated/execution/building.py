"""Builds the parts of a simulation from the description of a machine, at virtual time 0."""

from collections.abc import Callable
from contextvars import ContextVar

import numpy as np

from hardware.simulated.communication.fabric import Fabric
from hardware.simulated.costs.pace import Pace
from hardware.simulated.devices.mixed import device_of
from hardware.simulated.engine.engine import Engine
from hardware.simulated.execution.description import Description
from hardware.simulated.execution.run_state import Machine
from hardware.simulated.execution.simulation import Simulation
from hardware.simulated.shared_memory.shared_models import SharedModels
from harness.environment.sizes import SIMULATED_RANKS


def build_simulation(
    hardware: Description, seed: int, name_rank: Callable[[int], str] = "rank {}".format, num_servers: int = 0
) -> Simulation:
    """Return a new simulation of all ranks.

    Args:
        name_rank: returns the name of a rank for messages.
        num_servers: how many of the last ranks are servers.
    """
    fabric = build_fabric(hardware, name_rank)
    paces = build_paces(hardware, fabric, seed, num_servers)
    return Simulation(build_machine(hardware, fabric, paces, num_servers), paces, seed)


# `Simulated.simulation` calls this function, which a prediction replaces. It cannot be an argument of that method,
# since users' overrides would not pass it on.
BUILDER: ContextVar[Callable[[Description, int, Callable[[int], str], int], Simulation]] = ContextVar(
    "the builder of simulations", default=build_simulation
)


def build_engine(hardware: Description, name_rank: Callable[[int], str], num_simulated: int) -> Engine:
    """Return an engine for `num_simulated` ranks, and refuse more ranks than this process can have threads."""
    SIMULATED_RANKS.check(num_simulated, "hardware.num_workers", "lower it, or keep the ranks symmetric")
    return Engine(hardware.deaths, hardware.network.breaks, name_rank)


def build_fabric(hardware: Description, name_rank: Callable[[int], str]) -> Fabric:
    """Return the connection between all ranks, with a new engine."""
    num_ranks = hardware.workers_offered
    engine = build_engine(hardware, name_rank, num_ranks)
    return Fabric(engine, hardware.network, hardware.protocol.crowded(hardware.workers_per_core), num_ranks)


def build_paces(hardware: Description, fabric: Fabric, seed: int, num_servers: int) -> dict[int, Pace]:
    """Return how fast each simulated rank computes, by rank."""
    num_ranks = hardware.workers_offered
    paces = {}
    for rank in fabric.simulated(np.arange(num_ranks)).tolist():
        factor = hardware.workers_per_core * hardware.stragglers.get(rank, 1.0)
        if hardware.memory is not None:
            factor *= hardware.memory.crowding(rank, num_ranks)
            if hardware.cores is None:  # otherwise `workers_per_core` accounts for the workers that share a core
                factor *= hardware.memory.oversubscription(rank, num_ranks - num_servers)
        jitter = device_of(rank, hardware.compute, hardware.compute_from_rank).jitter
        paces[rank] = Pace(factor, hardware.slowdowns.get(rank), jitter, (seed, rank))
    return paces


def build_machine(hardware: Description, fabric: Fabric, paces: dict[int, Pace], num_servers: int) -> Machine:
    """Return the state that all ranks share."""
    engine = fabric.engine
    memory = hardware.memory
    num_ranks = hardware.workers_offered
    models = None if memory is None else SharedModels(engine, memory, hardware.compute.kernel, list(paces.values()))
    compute = hardware.compute.beside(num_ranks)
    machine = Machine(engine, fabric, compute, num_ranks, memory, models, hardware.meeting_s, num_servers)
    machine.compute_from_rank = {rank: kind.beside(num_ranks) for rank, kind in hardware.compute_from_rank.items()}
    return machine
