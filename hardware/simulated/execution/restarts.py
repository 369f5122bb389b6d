"""Ends a simulation at a fault, and lets the next simulation continue with the machine's state at that time."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from math import inf
from typing import Any

from hardware.simulated.execution.simulation import Simulation
from harness.core.checkpoints.attempt import Attempt, Killed


@contextmanager
def kill_at(simulation: Simulation, attempt: Attempt) -> Iterator[None]:
    """End all ranks of the simulation in this block if a fault is due before the last rank has finished."""
    fault = attempt.fault
    if fault is None:
        yield
        return
    due_s = inf  # the fault's time on the engine's clock

    def kill(at_s: float) -> None:
        if at_s == due_s:  # the engine cannot cancel an action, so one for an outdated time does nothing
            raise Killed

    def schedule_fault(origin_s: float) -> None:
        nonlocal due_s
        due_s = origin_s + (fault.time_s - attempt.spent.total_s)  # the fault's time includes the earlier attempts
        if due_s < inf:
            simulation.machine.engine.at(due_s, fault.rank, partial(kill, due_s))

    schedule_fault(0.0)
    simulation.machine.start.schedules.append(schedule_fault)  # it is called again when the run's time 0 moves
    yield
    # ranks compute ahead of the engine's clock, so they may finish before that clock reaches the fault
    if simulation.failure is None and max(place.finish_s for place in simulation.places) > due_s:
        simulation.failure = Killed()


def since[Machine](machine: Machine, start_s: float) -> Machine:
    """Return the machine with the times of its slowdowns and link changes counted from `start_s`."""
    if not start_s:
        return machine
    hardware: Any = machine
    slowdowns = {rank: _shift_times(factors, start_s) for rank, factors in hardware.slowdowns.items()}
    changes = {link: _shift_times(factors, start_s) for link, factors in hardware.network.changes.items()}
    network = replace(hardware.network, changes=changes) if changes else hardware.network
    return replace(hardware, slowdowns=slowdowns, network=network)


def _shift_times(factors: Mapping[float, float], start_s: float) -> dict[float, float]:
    """Shift a {start time: factor} mapping for a clock that starts at `start_s`. The latest past factor holds from 0.

    >>> _shift_times({1.0: 2.0, 3.0: 4.0, 9.0: 1.0}, 5.0)
    {0.0: 4.0, 4.0: 1.0}
    """
    return {max(0.0, time_s - start_s): factor for time_s, factor in sorted(factors.items())}
