"""Runs a program on a simulated machine, and collects its `Execution`. Read `train` first."""

import time
from collections.abc import Callable
from dataclasses import asdict, replace
from functools import cache, partial
from typing import Any

from hardware.base import Execution
from hardware.simulated.costs.repeats.mode import KnownPrices
from hardware.simulated.execution import lockstep, timeline
from hardware.simulated.execution.deaths import death_metrics, look_at_the_end, reporting_death
from hardware.simulated.execution.description import Description
from hardware.simulated.execution.follower import Follower
from hardware.simulated.execution.place import SimulatedPlace
from hardware.simulated.execution.real_values import RealValues, release_threads
from hardware.simulated.execution.restarts import kill_at, since
from hardware.simulated.execution.run_state import Machine
from hardware.simulated.execution.simulation import Simulation
from hardware.simulated.network.measured import MISSING_TESTS
from hardware.simulated.network.nccl import Nccl
from hardware.simulated.network.server_hosts import WithServers
from harness.core.contract.monitor import Monitor
from harness.core.measuring.measures import so_far
from harness.core.program.program import Program
from harness.core.worker import Worker
from harness.environment.cuda_switches import switched
from harness.environment.default_group import replace_default_group
from harness.inspection.eager import eager


def train(hardware: Description, program: Program, progress: Callable[[int], None], follower: Follower) -> Execution:
    """Run a program that computes real values; see `Hardware.execute`."""
    values = RealValues(hardware.values_on)
    with switched(hardware.tf32), values.opened():
        if values.is_on_gpu:  # all ranks share one copy of the data that the problem keeps on its device
            program = replace(program, problem=program.problem.to(values.device))
        repeats = KnownPrices(hardware.devices)
        begin_s = time.perf_counter()
        # After a restart, the machine's slowdowns and link changes go on from the time that has been spent.
        hardware_now = since(hardware, program.attempt.spent.total_s)
        name_rank = name_ranks(hardware, program)
        simulation = hardware_now.simulation(program.seed, name_rank, num_servers=count_servers(program))
        simulation.machine.repeats = repeats
        for place in simulation.places:
            place.keep_only_totals()
        _compute_values_on(values, simulation)
        return run_program(hardware, program, simulation, progress, follower, begin_s)


def name_ranks(hardware: Description, program: Program) -> Callable[[int], str]:
    """Return the function that names a rank in messages."""
    return cache(partial(program.name_of, num_ranks=hardware.workers_offered, worker="rank"))


def count_servers(program: Program) -> int:
    """Return how many of the last ranks serve the algorithm or the data."""
    return program.algorithm.servers() + program.data.servers()


def run_program(
    hardware: Description,
    program: Program,
    simulation: Simulation,
    progress: Callable[[int], None],
    follower: Follower,
    begin_s: float,
) -> Execution:
    """Run a `Worker` on each rank of a new simulation, and return the outcome.

    Args:
        begin_s: the value of `time.perf_counter()` before the simulation was built.
    """
    machine = simulation.machine
    workers: list[Worker] = []

    def run_rank(place: SimulatedPlace) -> None:
        if place.rank == 0:  # warm up once, uncharged; otherwise rank 0 alone would be billed for one-time work
            with machine.engine.uncharged(), replace_default_group(None):  # no other rank takes part
                program.touch(place.device)
        with follower.of_rank(place):
            workers.append(Worker(place, program))
            if hardware.start_s:
                place.spend(hardware.start_s, idle=True)
            with reporting_death(workers[-1], machine):
                follower.run_worker(workers[-1], program, place)

    def look() -> None:
        """Show the progress, and pause the ranks if the monitor asks. The main thread calls this now and then."""
        progress(max(follower.count_samples(machine), machine.counters["advanced"]))
        machine.pause.offer(machine.monitor)

    follower.begin(simulation)
    machine.monitor = Monitor.of(progress)
    _configure_machine(hardware, program, machine)
    with eager(), kill_at(simulation, program.attempt):
        simulation.run(run_rank, look, num_peers=machine.num_ranks - program.data.servers())
    return _collect_execution(program, simulation, workers, begin_s)


def _compute_values_on(values: RealValues, simulation: Simulation) -> None:
    """Let the ranks compute their values on the device, or with the threads, that `hardware.values_on` names."""
    machine = simulation.machine
    machine.values = values
    for place in simulation.places:
        place.device = values.device
    if values.num_threads > 1:
        machine.engine.use_all_cores()
        machine.engine.after_turn = release_threads
        release_threads()


def _configure_machine(hardware: Description, program: Program, machine: Machine) -> None:
    """Apply the settings that concern programs, and not users' scripts."""
    machine.compute_factor = hardware.compute_factor
    if hardware.has_gpus and isinstance(hardware.network, WithServers):
        machine.servers_on_cores = hardware.network.servers
    machine.speeds = lockstep.spread_speeds(program, machine.num_ranks, hardware.stragglers, hardware.slowdowns)
    machine.fabric.queue_pushes(lockstep.find_asynchronous_servers(program, machine.num_ranks))
    machine.fabric.has_timeouts = program.timetable is None  # a wait for an absent worker may take any time
    machine.engine.before_turn = program.rank_streams().switch  # each rank has its own random numbers
    if hardware.compute.streams and isinstance(hardware.protocol, Nccl):
        machine.fabric.direct_pairs = program.preflight.direct_pairs


def _collect_execution(program: Program, simulation: Simulation, workers: list[Worker], begin_s: float) -> Execution:
    """Return the outcome of a simulation that has finished or failed."""
    machine = simulation.machine
    execution = Execution(failure=simulation.failure)
    execution.may_hold_locks = any(not activity.finished for activity in machine.engine.stuck)
    if execution.failure is None:
        execution.workers = simulation.reports()
    execution.observations = sorted(machine.observations, key=lambda observation: observation.samples)

    # Add the metrics. If workers have died, a model that they had in common may still need its last snapshot.
    host_s = time.perf_counter() - begin_s - machine.pause.total_s
    execution.metrics = _collect_metrics(simulation, execution.run_s, host_s)
    if machine.models is not None and program.attempt.counted is not None:
        execution.metrics |= machine.models.metrics(program.attempt.counted)
    if machine.engine.died and execution.failure is None:
        execution.metrics |= death_metrics(machine, program.budget_samples)
        if program.algorithm.needs_shared_memory or (program.algorithm.servers() and not program.observes_own):
            look_at_the_end(execution, machine, workers)

    # Add what each rank has recorded. A rank that failed early has no measures.
    measures = [getattr(place, "measures", {}) for place in simulation.places]
    execution.add_measures(measures if execution.failure is None else so_far(measures))
    if execution.failure is None:
        execution.interleavings = [place.interleaving for place in simulation.places]
    ranks = [place.rank for place in simulation.places]
    accounts = [place.timelines.account for place in simulation.places]
    name_of = partial(program.name_of, num_ranks=machine.num_ranks)
    execution.timeline = partial(timeline.write, accounts=accounts, ranks=ranks, name_of=name_of)
    execution.facts |= _collect_facts(simulation)
    return execution


def _collect_facts(simulation: Simulation) -> dict[str, Any]:
    """Return the placement of workers and shared tensors, and the traffic of each link, for the manifest."""
    machine = simulation.machine
    facts = dict[str, Any]()
    if machine.memory is not None:
        facts["sockets"] = [machine.memory.socket(rank) for rank in range(machine.num_ranks)]
    tensor_placement = {name: machine.placed(shared.node) for name, shared in machine.tensors.items()}
    if placement := tensor_placement | machine.placement:
        facts["placement"] = placement
    if traffic := simulation.traffic():
        facts["links"] = {name: asdict(carried) for name, carried in traffic.items()}
    return facts


def _collect_metrics(simulation: Simulation, run_s: float, host_s: float) -> dict[str, Any]:
    """Return the metrics of a simulation that has taken `run_s` virtual and `host_s` real seconds."""
    machine = simulation.machine
    overlap_frac = simulation.overlap_frac()
    metrics: dict[str, Any] = {"sim/events_per_s": machine.engine.events / host_s}
    if overlap_frac is not None:
        metrics["perf/overlap_frac"] = overlap_frac
    fabric = machine.fabric
    if any(fabric.host_bytes):
        metrics["comm/host_bytes_total"] = sum(fabric.host_bytes)
    timings = getattr(fabric.protocol, "timings", ())  # the user's results of nccl-tests, which only NCCL has
    if missing_tests := fabric._plans.measured.list_missing_tests(timings):
        metrics[MISSING_TESTS] = missing_tests
    if unpriced := machine.repeats.count_unpriced():
        metrics["sim/unpriced_operators"] = dict(unpriced.most_common())
    if run_s > 0:
        metrics["sim/slowdown"] = host_s / run_s
        if traffic := simulation.traffic():
            busiest = next(iter(traffic))  # the links are sorted by their load
            metrics |= {"sim/busiest_link": busiest, "sim/busiest_link_frac": traffic[busiest].busy_s / run_s}
    return metrics | (machine.models.metrics() if machine.models is not None else {})
