"""Runs a program with fake tensors, as often as its prediction needs. Read `predict` first."""

import time
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import override

from hardware.base import Execution
from hardware.simulated.execution.building import BUILDER
from hardware.simulated.execution.description import Description
from hardware.simulated.execution.follower import Follower
from hardware.simulated.execution.place import SimulatedPlace
from hardware.simulated.execution.restarts import since
from hardware.simulated.execution.run import count_servers, name_ranks, run_program
from hardware.simulated.execution.run_state import Machine
from hardware.simulated.execution.simulation import Simulation
from hardware.simulated.network.base import Network
from hardware.simulated.network.ethernet import NcclOverTcp
from hardware.simulated.prediction.collapse.choice import find_symmetry
from hardware.simulated.prediction.collapse.symmetry import CannotCollapse
from hardware.simulated.prediction.known_error import Cluster, is_slow
from hardware.simulated.prediction.replay.run import Replay, can_replay
from hardware.simulated.prediction.simulation import PredictedSimulation, build_prediction
from hardware.simulated.prediction.steps import Predicted
from hardware.simulated.prediction.windows import ignore_statistics, longer
from harness.core.program.program import Program
from harness.environment.cuda_switches import switched
from harness.problems.fake.tensors import FakeTensors


def predict(hardware: Description, program: Program, progress: Callable[[int], None], follower: Follower) -> Execution:
    """Run a program with fake tensors, and add its predicted step to the metrics; see `Hardware.execute`.

    The run is repeated with all ranks if replicas turn out to differ, and with more steps if its steps show no period.
    """
    with switched(tf32=hardware.tf32):
        execution = _run_until_replay_holds(hardware, program, progress, follower)
    if program.has_replicas and isinstance(execution.failure, CannotCollapse) and hardware.collapse == "auto":
        return predict(replace(hardware, collapse="none"), program, progress, follower)
    longer_program = None if execution.failure else longer(program, execution.metrics, hardware.workers_offered)
    if longer_program is None:
        return execution
    # The progress bar ends at the original budget, which the longer run exceeds.
    return predict(hardware, longer_program, lambda done: progress(min(done, program.budget_samples)), follower)


def _run_until_replay_holds(
    hardware: Description, program: Program, progress: Callable[[int], None], follower: Follower
) -> Execution:
    """Run the program, and repeat the run without each assumption of the replay that turns out wrong."""
    replay = Replay(applies=all(map(can_replay, hardware.devices)), replays=hardware.replay_equal_work)
    while True:
        execution = _run_once(hardware, program, progress, follower, replay)
        more_careful = replay.more_careful(execution.failure)
        if more_careful is None:
            return execution
        replay = more_careful


def _run_once(
    hardware: Description, program: Program, progress: Callable[[int], None], follower: Follower, replay: Replay
) -> Execution:
    """Simulate the program, and add the prediction unless the run has failed or has taken no step."""
    begin_s = time.perf_counter()
    faking = _WithFakeTensors(program, replay, follower)
    simulation = _build_simulation(hardware, program, replay.applies)
    ignore_statistics([place.steps for place in simulation.places], program)
    with replay.installed(simulation.machine):
        execution = run_program(hardware, program, simulation, progress, faking, begin_s)
    host_bytes = simulation.machine.fabric.host_bytes  # by rank, the bytes that a GPU has sent through its host
    if any(host_bytes):  # a rank that is not simulated counts as much as the one that stands for it
        execution.metrics["comm/host_bytes_total"] = sum(host_bytes[stand_in] for stand_in in simulation.classes)
    if execution.failure is None and any(place.steps.begins for place in simulation.places):
        _add_prediction(simulation, hardware.network, program, execution)
        execution.metrics |= replay.metrics()
    return execution


def _build_simulation(hardware: Description, program: Program, replays: bool) -> PredictedSimulation:
    """Return a simulation for fake tensors from the hardware's method `simulation`, which a subclass may override."""
    is_asynchronous = not program.algorithm.synchronous
    has_rounds = program.preflight.rounds is not None

    def build(changed: Description, seed: int, name_of: Callable[[int], str], num_servers: int) -> PredictedSimulation:
        symmetry = find_symmetry(changed, program)  # an override may have made the ranks differ
        return build_prediction(changed, seed, name_of, num_servers, symmetry, replays, is_asynchronous, has_rounds)

    resumed = since(hardware, program.attempt.spent.total_s)  # slowdowns and link changes count from this restart
    name_of = name_ranks(hardware, program)
    token = BUILDER.set(build)  # `Simulated.simulation` calls the function in this context variable
    try:
        simulation = resumed.simulation(program.seed, name_of, num_servers=count_servers(program))
    finally:
        BUILDER.reset(token)
    if isinstance(simulation, PredictedSimulation):
        return simulation
    fix = "let it return the result of `Simulated.simulation`"
    warnings.warn(f"{type(hardware).__qualname__}.simulation has no effect on a prediction: {fix}", stacklevel=1)
    return build(resumed, program.seed, name_of, count_servers(program))


class _WithFakeTensors(Follower):
    """Lets the ranks make fake tensors and replay equal work, and passes the hooks on to another follower."""

    def __init__(self, program: Program, replay: Replay, follower: Follower) -> None:
        self._program = program
        self._replay = replay
        self._follower = follower
        self._fake_tensors = FakeTensors()

    @override
    def begin(self, simulation: Simulation) -> None:
        self._follower.begin(simulation)

    @contextmanager
    @override
    def of_rank(self, place: SimulatedPlace) -> Iterator[None]:
        with self._fake_tensors, self._replay.of_rank(place.rank), self._follower.of_rank(place):
            yield

    @override
    def count_samples(self, machine: Machine) -> int:
        return self._replay.samples_done(self._program)


def _add_prediction(simulation: PredictedSimulation, network: Network, program: Program, execution: Execution) -> None:
    """Add the prediction to an execution's metrics. If a worker lacks memory, also set the execution's failure."""
    machine = simulation.machine
    num_workers = program.workers(machine.num_ranks)
    _, batches_per_step = program.preflight.batch_of(0, num_workers)  # workers that split one model share a batch
    step_samples: float = program.algorithm.count_batch_samples(program.problem) * batches_per_step
    if program.algorithm.synchronous and program.preflight.period is None:
        # A small budget may have cut the last batch short, so take the mean of the steps that were run.
        step_samples = machine.counters["samples"] / max(1, machine.counters["updates"])
    workers = [place for place in simulation.places if place.rank < num_workers]
    for place in workers:
        place.steps.sent.cut()  # close the last step's entry in the log of sent bytes, since no later step does
    server_ranks = range(num_workers, num_workers + program.algorithm.servers())
    server_steps = {place.rank: place.steps for place in simulation.places if place.rank in server_ranks}
    predicted = Predicted(
        steps={place.rank: place.steps for place in workers},
        finish_s=[place.finish_s for place in workers],
        num_ranks=machine.num_ranks,
        samples=step_samples,
        device_of=machine.compute_of,
        servers=server_steps,
        symmetry=simulation.symmetry,
        has_slow_links=is_slow(network.wires(machine.num_ranks), simulation.traffic()),
        cluster=Cluster(
            num_hosts=len(set(machine.fabric.hosts.tolist())),
            uses_tcp=isinstance(machine.fabric.protocol, NcclOverTcp),
            has_step=machine.compute_factor is not None,
            has_collectives=bool(getattr(machine.fabric.protocol, "timings", ())),
        ),
    )
    execution.metrics |= predicted.metrics(program)
    execution.failure = predicted.shortage(program)
