"""Simulated hardware: a described machine or cluster on which the same program runs in virtual time.

The workers run the algorithm's own code and compute real gradients, unless the problem has fake tensors. Their clock is
virtual: `hardware/compute` says how long computation takes, `hardware.network` and `hardware/protocol` how long
messages take, and `hardware/memory` what it costs to share memory. docs/concepts/simulator.md says what is modelled,
and where the model is wrong.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import asdict, dataclass, field, replace
from functools import cache, partial
from typing import Any, ClassVar, Literal

import numpy as np
from typing_extensions import override

from hardware.base import Execution, Hardware, crowd
from hardware.real.transport.choice import TransportSetting
from hardware.simulated.communication.fabric import Fabric
from hardware.simulated.costs.compute import Compute, Roofline
from hardware.simulated.costs.pace import Pace
from hardware.simulated.costs.repeats.mode import Repeats
from hardware.simulated.devices.mixed import check_kinds, device_of, keeps_kinds
from hardware.simulated.devices.streams import StreamDevice
from hardware.simulated.engine.engine import Engine
from hardware.simulated.execution import timeline
from hardware.simulated.execution.averaging import simulate_averaging_s
from hardware.simulated.execution.deaths import death_metrics, look_at_the_end, reporting_death
from hardware.simulated.execution.follower import Follower
from hardware.simulated.execution.metrics import collect_metrics
from hardware.simulated.execution.place import SimulatedPlace
from hardware.simulated.execution.real_values import RealValues, release_threads
from hardware.simulated.execution.restarts import kill_at, since
from hardware.simulated.execution.run_state import Machine
from hardware.simulated.execution.server_hosts import move_servers
from hardware.simulated.execution.simulation import Simulation
from hardware.simulated.network.base import Network
from hardware.simulated.network.protocol import Nccl, Protocol
from hardware.simulated.network.server_hosts import WithServers
from hardware.simulated.prediction.collapse.symmetry import CannotCollapse, Symmetry, joined
from hardware.simulated.prediction.outcome import add_prediction
from hardware.simulated.prediction.replay.device import TapedDevice
from hardware.simulated.prediction.replay.run import Replay, can_replay
from hardware.simulated.prediction.windows import ignore_statistics, longer
from hardware.simulated.shared_memory.memory import SharedMemory
from hardware.simulated.shared_memory.shared_models import SharedModels
from hardware.simulated.timed_as import run as timed_as
from harness.core.contract.monitor import Monitor
from harness.core.declarations.preflight import Axis
from harness.core.measuring.measures import so_far
from harness.core.program.program import Program
from harness.core.worker import Worker
from harness.environment.cuda_switches import switched
from harness.environment.default_group import replace_default_group
from harness.environment.sizes import SIMULATED_RANKS
from harness.errors import require
from harness.inspection.eager import eager
from harness.problems.fake.tensors import FakeTensors
from harness.rules import Count, NonNegative, Positive, optional


@dataclass(frozen=True)
class Simulated(Hardware):
    """The workers run on a model of a machine, which the settings describe.

    Args:
        compute: the cost of computing.
        network: the network between the workers.
        protocol: the communication library, which makes plans of collectives.
        memory: cores and caches that workers share, or None if they share no memory.
        stragglers: factor of a rank's computing time, by rank: 4 is four times as slow, 0.5 a device twice as fast.
        slowdowns: further factors of a rank's computing time, by rank and by their virtual start time.
        deaths: virtual time in seconds at which a rank dies, by rank.
        collapse: "auto" simulates one rank for each set of symmetric ranks, if tensors are fake; "none"
            simulates all.
        start_s: time until a worker begins its set-up.
        meeting_s: time from the arrival of the last worker at a barrier until all continue.
        cores: the number of cores if workers take turns on them, else None. With k workers on the fullest core, all
            compute k times as long, even while some of them wait.
        values_on: what really computes the values: a number of threads, or "cuda". Virtual times do not depend on it.
        replay_equal_work: whether equal blocks and micro-batches of fake tensors are recorded once and replayed on
            accelerators. Virtual times and memory do not depend on it.
        compute_from_rank: another kind of device for the ranks from each key up to the next key.
        tf32: whether float32 matmuls and convolutions get the rate of TF32; None leaves torch's switches as they are.
        transport: the transport of real workers whose calibrated costs `sim_here` gives to its network and protocol.
        compute_factor: the factor of the times of operators and batches that a measured step has given, or None.
    """

    kind: ClassVar[str] = "simulated"
    clock_kind: ClassVar[str] = "virtual"

    compute: Compute
    network: Network
    protocol: Protocol
    memory: SharedMemory | None
    stragglers: dict[int, Positive]
    slowdowns: dict[int, dict[float, Positive]]
    deaths: dict[int, Positive]
    collapse: Literal["auto", "none"] = "auto"
    start_s: NonNegative = 0.0
    meeting_s: NonNegative = 0.0
    cores: Count | None = None
    values_on: int | str = 1
    replay_equal_work: bool = True
    compute_from_rank: dict[int, Compute] = field(default_factory=dict)
    tf32: bool | None = optional(None)
    transport: TransportSetting = optional("gloo")
    compute_factor: Positive | None = optional(None)

    def __post_init__(self) -> None:
        super().__post_init__()
        check_kinds(self.compute, self.compute_from_rank)
        if self.memory is not None:
            self.memory.check(self.workers_offered)
        else:
            rule = "must be a number where hardware.memory is null: a cluster has no cores to count"
            require(self.num_workers is not None, "hardware.num_workers", rule, self.num_workers)

    @property
    @override
    def shares_memory(self) -> bool:
        return self.memory is not None or self._gpus_of_first_host == self.workers_offered

    @property
    @override
    def has_gpus(self) -> bool:
        return self.compute.streams

    @property
    @override
    def how_to_share_memory(self) -> str:
        count = self._gpus_of_first_host
        return f"set hardware.num_workers={count} for the GPUs of one host" if count > 1 else ""

    @property
    @override
    def hosts(self) -> Sequence[int]:
        return super().hosts if self.memory is not None else self.network.hosts(self.workers_offered).tolist()

    @property
    def devices(self) -> list[Compute]:
        """The kinds of devices, in the order of their ranks."""
        return [self.compute, *(each for _, each in sorted(self.compute_from_rank.items()))]

    @property
    def _gpus_of_first_host(self) -> int:
        """The number of workers on the host of rank 0; 0 if `compute` describes no GPU with a host."""
        if not (self.compute.streams and getattr(self.compute, "gpu", None)):
            return 0
        hosts = self.network.hosts(self.workers_offered)
        return int((hosts == hosts[0]).sum())

    @property
    @override
    def workers_offered(self) -> int:
        if self.num_workers is None and self.memory is not None:
            return self.memory.places
        assert self.num_workers is not None
        return self.num_workers

    @property
    @override
    def why_no_fake_tensors(self) -> str:
        if not isinstance(self.compute, Roofline):
            return "has no model of operator costs by tensor shape (hardware/compute)"
        return "shares memory, whose cost depends on values" if self.memory is not None else ""

    @property
    @override
    def runs_kernels(self) -> bool:
        return self.compute.kernel is not None

    @override
    def check_there(self) -> None:
        values = RealValues(self.values_on)
        values.check(self.compute)
        values.share_heap()  # this must come first, since loading the data starts threads

    @override
    def check(self, num_servers: int = 0) -> list[str]:
        self.network.check(self.workers_offered)
        for name in ("stragglers", "slowdowns", "deaths", "compute_from_rank"):
            for rank in getattr(self, name):
                rule = f"must name ranks below hardware.num_workers = {self.workers_offered}"
                require(0 <= rank < self.workers_offered, f"hardware.{name}", rule, rank)
        lacks_tf32 = self.tf32 and not all("tf32" in getattr(each, "flops_per_s", ()) for each in self.devices)
        if self.memory is None or self.workers_offered <= (cores := self.memory.places):
            return ["hardware.tf32=true has no effect on a device without tf32 in flops_per_s"] if lacks_tf32 else []
        shared = f"{crowd(self.workers_offered, num_servers)} share {cores} core{'s' if cores > 1 else ''}"
        return [f"{shared}; the prediction has no time slices, so its waits and staleness are rough"]

    @override
    def execute(self, program: Program, progress: Callable[[int], None]) -> Execution:
        if program.timed_as is not None:
            return timed_as.execute(self, program, progress)
        return self.followed(program, progress, Follower())

    @override
    def place_servers(self, first_server: int) -> "Simulated":
        return replace(self, network=self.network.place_servers(first_server))

    @override
    def move_servers(self, servers: range, have_own_hosts: bool) -> "Simulated":
        return move_servers(self, servers, have_own_hosts)

    @override
    def even(self) -> "Simulated":
        others = {rank: replace(each, jitter="none") for rank, each in self.compute_from_rank.items()}
        steady = replace(self, compute=replace(self.compute, jitter="none"), compute_from_rank=others)
        network = replace(self.network, background={}, changes={})
        return replace(steady, network=network, stragglers={}, slowdowns={}, deaths={})

    @override
    def time_averaging(self, program: Program, execution: Execution, start_s: float) -> float:
        return simulate_averaging_s(self, program, start_s)

    @override
    def check_timed(self, large: Program) -> None:
        if (failure := timed_as.profile_of(self, large).failure) is not None:
            raise failure

    def followed(self, program: Program, progress: Callable[[int], None], follower: Follower) -> Execution:
        """Run the program as `execute` does, and let `follower` watch the ranks."""
        with switched(self.tf32):
            execution = self._replayed(program, progress, follower)
        if program.has_replicas and isinstance(execution.failure, CannotCollapse) and self.collapse == "auto":
            return replace(self, collapse="none").followed(program, progress, follower)
        more = None if execution.failure else longer(program, execution.metrics, self.workers_offered)
        if more is None:
            return execution
        return self.followed(more, lambda done: progress(min(done, program.budget_samples)), follower)

    def _replayed(self, program: Program, progress: Callable[[int], None], follower: Follower) -> Execution:
        replay = Replay(program.problem.is_fake and all(map(can_replay, self.devices)), self.replay_equal_work)
        execution = self._execute(program, progress, replay, follower)
        while more_careful := replay.more_careful(execution.failure):
            execution = self._execute(program, progress, replay := more_careful, follower)
        return execution

    def _configure_machine(self, simulation: Simulation, program: Program) -> None:
        """Tell a simulation's machine what kind of program it runs."""
        machine = simulation.machine
        machine.compute_factor = self.compute_factor
        if self.has_gpus and isinstance(self.network, WithServers):
            machine.servers_on_cores = self.network.servers
        machine.fake = program.problem.is_fake
        machine.fabric.has_timeouts = program.timetable is None
        for place in () if machine.fake else simulation.places:  # a prediction looks at single steps
            place.keep_only_totals()
        machine.is_asynchronous = not program.algorithm.synchronous
        machine.has_rounds = machine.fake and program.preflight.rounds is not None
        machine.values = RealValues(1 if machine.fake else self.values_on)
        if machine.values.num_threads > 1:
            machine.engine.use_all_cores()
            machine.engine.after_turn = release_threads
            release_threads()
        machine.engine.before_turn = program.rank_streams().switch
        if self.compute.streams and isinstance(self.protocol, Nccl):
            machine.fabric.direct_pairs = program.preflight.direct_pairs

    def _execute(
        self, program: Program, progress: Callable[[int], None], replay: Replay, follower: Follower
    ) -> Execution:
        repeats = Repeats(() if program.problem.is_fake else self.devices)
        execution = Execution()
        begin_s = time.perf_counter()
        workers: list[Worker] = []
        fake = FakeTensors() if program.problem.is_fake else None

        def body(place: SimulatedPlace) -> None:
            if place.rank == 0:  # warm up once, uncharged; otherwise rank 0 alone would be billed for one-time work
                with simulation.machine.engine.uncharged(), replace_default_group(None):  # no other rank takes part
                    program.touch(place.device)
            with fake or nullcontext(), replay.of_rank(place.rank), follower.of_rank(place):
                workers.append(Worker(place, program))
                if self.start_s:
                    place.spend(self.start_s, idle=True)
                with reporting_death(workers[-1], simulation.machine):
                    program.run(workers[-1])

        named = cache(partial(program.name_of, num_ranks=self.workers_offered, worker="rank"))
        num_servers = program.algorithm.servers() + program.data.servers()
        symmetry = self._symmetry(program)
        hardware = since(self, program.attempt.spent.total_s)
        simulation = hardware.simulation(program.seed, named, symmetry, num_servers, replay.applies)
        ignore_statistics([place.steps for place in simulation.places], program)
        follower.begin(simulation)
        machine = simulation.machine
        machine.monitor = Monitor.of(progress)
        machine.repeats = repeats
        self._configure_machine(simulation, program)
        peers = machine.num_ranks - program.data.servers()

        def look() -> None:
            progress(max(replay.samples_done(program), machine.counters["advanced"]))
            machine.pause.offer(machine.monitor)

        with eager(), replay.installed(machine), kill_at(simulation, program.attempt):
            simulation.run(body, look, peers)
        execution.failure = simulation.failure
        execution.may_hold_locks = any(not each.finished for each in machine.engine.stuck)
        if execution.failure is None:
            execution.workers = simulation.reports()
        execution.observations = sorted(machine.observations, key=lambda seen: seen.samples)
        host_s = time.perf_counter() - begin_s - machine.pause.total_s
        execution.metrics = collect_metrics(simulation, execution.run_s, host_s)
        if machine.models is not None and program.attempt.counted is not None:
            execution.metrics |= machine.models.metrics(program.attempt.counted)
        if machine.engine.died and execution.failure is None:
            execution.metrics |= death_metrics(machine, program.budget_samples)
            if program.algorithm.needs_shared_memory or (program.algorithm.servers() and not program.observes_own):
                look_at_the_end(execution, machine, workers)
        # a rank that failed early has no measures
        measures = [getattr(place, "measures", {}) for place in simulation.places]
        execution.add_measures(measures if execution.failure is None else so_far(measures))
        if execution.failure is None:
            execution.interleavings = [place.interleaving for place in simulation.places]
        if machine.fake and execution.failure is None and any(place.steps.begins for place in simulation.places):
            add_prediction(simulation, self.network, program, execution)
            execution.metrics |= replay.metrics()
        accounts = {place.rank: place.timelines.account for place in simulation.places}
        name_of = partial(program.name_of, num_ranks=self.workers_offered)
        execution.timeline = partial(timeline.write, accounts=[*accounts.values()], ranks=[*accounts], name_of=name_of)
        execution.facts |= self._facts(simulation)
        return execution

    def _facts(self, simulation: Simulation) -> dict[str, Any]:
        """Return the placement of workers and shared tensors, and the traffic of each link, for the manifest."""
        machine = simulation.machine
        facts = dict[str, Any]()
        if self.memory is not None:
            facts["sockets"] = [self.memory.socket(rank) for rank in range(machine.num_ranks)]
        if placement := {name: machine.placed(each.node) for name, each in machine.tensors.items()} | machine.placement:
            facts["placement"] = placement
        if traffic := simulation.traffic():
            facts["links"] = {name: asdict(carried) for name, carried in traffic.items()}
        return facts

    @override
    def check_alike(self, axes: Sequence[Axis]) -> None:
        if self._collapses(axes) and self._uneven:
            raise CannotCollapse(
                f"hardware.{self._uneven} makes ranks differ that collapse would simulate as one: set "
                "hardware.collapse=none, or leave it out"
            )

    @property
    def _uneven(self) -> str:
        """The first setting that makes symmetric ranks differ; "" if there is none."""
        settings = {
            "stragglers": self.stragglers,
            "slowdowns": self.slowdowns,
            "deaths": self.deaths,
            "network.background": self.network.background,
            "network.changes": self.network.changes,
            "compute.jitter": any(each.jitter != "none" for each in self.devices),
        }
        return next((name for name, differs in settings.items() if differs), "")

    def _collapses(self, axes: Sequence[Axis]) -> bool:
        is_possible = any(axis.alike and axis.size > 1 for axis in axes) and keeps_kinds(axes, self.compute_from_rank)
        return self.collapse == "auto" and is_possible

    def _symmetry(self, program: Program) -> Symmetry | None:
        """Return the symmetry of the ranks, if one rank is simulated for each set of symmetric ranks."""
        axes = program.preflight.axes if program.problem.is_fake and not program.servers() else ()
        return Symmetry(joined(axes)) if self._collapses(axes) and not self._uneven else None

    def simulation(
        self,
        seed: int,
        named: Callable[[int], str] = "rank {}".format,
        symmetry: Symmetry | None = None,
        num_servers: int = 0,
        replays: bool = False,
    ) -> "Simulation":
        """Return a new simulation of the machine, at virtual time 0.

        Args:
            named: returns the name of a rank for messages.
            symmetry: if given, only the first rank of each of its classes is simulated.
            num_servers: how many of the last ranks are servers.
            replays: whether the devices can record repeated work and replay it.
        """
        one_by_one = self.workers_offered // (symmetry.size if symmetry else 1)
        SIMULATED_RANKS.check(one_by_one, "hardware.num_workers", "lower it, or keep the ranks symmetric")
        engine = Engine(self.deaths, self.network.breaks, named)
        num_ranks = self.workers_offered
        fabric = Fabric(engine, self.network, self.protocol.crowded(self._workers_per_core), num_ranks, symmetry)
        paces = {rank: self._pace(rank, seed, num_servers) for rank in fabric.simulated(np.arange(num_ranks)).tolist()}
        models = None
        if self.memory is not None:
            models = SharedModels(engine, self.memory, self.compute.kernel, [*paces.values()])
        compute = self.compute.beside(num_ranks)
        machine = Machine(engine, fabric, compute, num_ranks, self.memory, models, self.meeting_s, num_servers)
        machine.compute_from_rank = {rank: each.beside(num_ranks) for rank, each in self.compute_from_rank.items()}
        return Simulation(machine, paces, seed, TapedDevice if replays else StreamDevice)

    @property
    def _workers_per_core(self) -> int:
        return 1 if self.cores is None else -(-self.workers_offered // self.cores)

    def _pace(self, rank: int, seed: int, num_servers: int) -> Pace:
        factor = self._workers_per_core * self.stragglers.get(rank, 1.0)
        slowdowns = self.slowdowns.get(rank)
        if self.memory is not None:
            factor *= self.memory.crowding(rank, self.workers_offered)
            if self.cores is None:
                factor *= self.memory.oversubscription(rank, self.workers_offered - num_servers)
        return Pace(factor, slowdowns, device_of(rank, self.compute, self.compute_from_rank).jitter, (seed, rank))
