"""The description of a simulated machine: its settings, their checks, and what follows from them without a run."""

from abc import abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import ClassVar, Literal, Self, override

from hardware.base import Execution, Hardware, crowd
from hardware.real.transport.choice import TransportSetting
from hardware.simulated.costs.compute import Compute, Roofline
from hardware.simulated.devices.mixed import check_kinds
from hardware.simulated.execution.follower import Follower
from hardware.simulated.execution.real_values import RealValues
from hardware.simulated.execution.simulation import Simulation
from hardware.simulated.network.base import Network
from hardware.simulated.network.protocol import Protocol
from hardware.simulated.shared_memory.memory import SharedMemory
from harness.core.program.program import Program
from harness.errors import require
from harness.rules import Count, NonNegative, Positive, optional


@dataclass(frozen=True)
class Description(Hardware):
    """The settings of a simulated machine. `Simulated` in `../machine.py` adds the methods that run programs on it.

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
        values_on: what really computes the values: a number of threads, or "cuda". Threads do not change virtual times,
            and those with "cuda" are usually within 2% of the CPU's.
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
        return self.compute.streams  # only accelerators run their work on streams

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
        return [self.compute, *(device for _, device in sorted(self.compute_from_rank.items()))]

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
        values.share_heap()  # limit malloc's heaps now, before loading the data starts threads that each get one

    @override
    def check(self, num_servers: int = 0) -> list[str]:
        self.network.check(self.workers_offered)
        for name in ("stragglers", "slowdowns", "deaths", "compute_from_rank"):
            for rank in getattr(self, name):
                rule = f"must name ranks below hardware.num_workers = {self.workers_offered}"
                require(0 <= rank < self.workers_offered, f"hardware.{name}", rule, rank)
        lacks_tf32 = self.tf32 and not all("tf32" in getattr(device, "flops_per_s", ()) for device in self.devices)
        if self.memory is not None and self.workers_offered > self.memory.places:
            cores = self.memory.places
            sharing = f"{crowd(self.workers_offered, num_servers)} share {cores} core{'s' if cores > 1 else ''}"
            return [f"{sharing}; the prediction has no time slices, so its waits and staleness are rough"]
        return ["hardware.tf32=true has no effect on a device without tf32 in flops_per_s"] if lacks_tf32 else []

    @override
    def place_servers(self, first_server: int) -> Self:
        return replace(self, network=self.network.place_servers(first_server))

    @override
    def without_interleaving(self) -> Self:
        if self.memory is None or self.memory.memory_policy != "interleave":
            return self
        return replace(self, memory=replace(self.memory, memory_policy="first_touch"))

    @override
    def even(self) -> Self:
        steady_devices = {rank: replace(device, jitter="none") for rank, device in self.compute_from_rank.items()}
        steady = replace(self, compute=replace(self.compute, jitter="none"), compute_from_rank=steady_devices)
        network = replace(self.network, background={}, changes={})
        return replace(steady, network=network, stragglers={}, slowdowns={}, deaths={})

    @abstractmethod
    def followed(self, program: Program, progress: Callable[[int], None], follower: Follower) -> Execution:
        """Train a program, or predict it if its tensors are fake, and let `follower` watch the ranks."""

    @abstractmethod
    def simulation(self, seed: int, named: Callable[[int], str] = ..., *, num_servers: int = 0) -> Simulation:
        """Return a new simulation of the machine at virtual time 0, which `building.py` puts together."""

    @property
    def workers_per_core(self) -> int:
        """The number of workers that take turns on the fullest core."""
        return 1 if self.cores is None else (self.workers_offered + self.cores - 1) // self.cores
