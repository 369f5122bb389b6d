"""The state of one simulated run that all its ranks share."""

from collections.abc import Mapping
from dataclasses import dataclass, field

import torch

from hardware.simulated.communication.fabric import Fabric
from hardware.simulated.communication.values import described
from hardware.simulated.costs.compute import Compute
from hardware.simulated.costs.repeats.mode import KnownPrices
from hardware.simulated.devices.mixed import device_of
from hardware.simulated.engine.activity import Signal
from hardware.simulated.engine.engine import Engine
from hardware.simulated.engine.pause import Pause
from hardware.simulated.engine.turns import FifoLocks, Meeting
from hardware.simulated.execution.clock_start import ClockStart
from hardware.simulated.execution.probe_wait import ProbeWait
from hardware.simulated.execution.real_values import RealValues
from hardware.simulated.shared_memory.memory import SharedMemory
from hardware.simulated.shared_memory.shared_models import SharedModels
from hardware.simulated.torch_backend.store import SimulatedStore
from hardware.simulated.torch_backend.untimed import UntimedCollectives
from harness.core.contract.counters import COUNTERS
from harness.core.contract.monitor import Monitor
from harness.core.contract.observation import Observation
from harness.kernels.base import Kernel


@dataclass(frozen=True)
class SharedTensor:
    """A tensor that all ranks see.

    Args:
        node: the socket whose memory holds it; None if its pages are interleaved.
        ready: happens when rank 0 has filled it.
    """

    tensor: torch.Tensor
    node: int | None
    ready: Signal = field(default_factory=Signal)

    def __str__(self) -> str:
        return f"{described(self.tensor)} on {'all nodes' if self.node is None else f'node {self.node}'}"


@dataclass
class Machine:
    """The state of one run, shared by all its ranks."""

    engine: Engine
    fabric: Fabric
    compute: Compute
    num_ranks: int
    memory: SharedMemory | None
    models: SharedModels | None
    meeting_s: float = 0.0  # seconds from the last rank's arrival at a barrier until all ranks continue
    num_servers: int = 0  # how many of the last ranks are servers
    counters: dict[str, int] = field(default_factory=lambda: dict.fromkeys(COUNTERS, 0))
    tensors: dict[str, SharedTensor] = field(default_factory=dict)
    rows: dict[str, Kernel] = field(default_factory=dict)  # copies of the kernels' data rows, by name
    # the factor of computing times that a measured step has given
    compute_factor: float | None = field(default=None, kw_only=True)
    # the ranks on the CPUs of GPU hosts, which that factor leaves out
    servers_on_cores: range = field(default=range(0), kw_only=True)
    # the relative speeds of the ranks that `lockstep.py` sets apart
    speeds: Mapping[int, float] = field(default_factory=dict, kw_only=True)
    fake: bool = False  # whether `torch_world.isolated` adapts torch to fake tensors
    placement: dict[str, dict[str, object]] = field(default_factory=dict)  # NUMA placement, for the manifest
    observations: list[Observation] = field(default_factory=list)
    values: RealValues = field(default_factory=RealValues)  # the real processors that compute for the ranks
    monitor: Monitor = field(default_factory=lambda: Monitor(lambda samples: None))
    pause: Pause = field(default_factory=Pause)
    # The prices of operators that the ranks have found so far.
    repeats: KnownPrices = field(default_factory=KnownPrices)

    compute_from_rank: Mapping[int, Compute] = field(default_factory=dict)
    stored: dict[str, object] = field(default_factory=dict)  # the values of `worker.memory.put`

    def __post_init__(self) -> None:
        self.store = SimulatedStore(self.engine)
        self.start = ClockStart(self.engine)
        self.meeting = Meeting(self.engine)
        self.probe_wait = ProbeWait(self.engine, self.num_ranks - self.num_servers)
        self.wake_up = Signal()  # the next call of `Place.wake_resting`
        self.untimed = UntimedCollectives(self.engine)
        self.locks = FifoLocks(self.engine, self.transfer_s)

    def compute_of(self, rank: int) -> Compute:
        """Return the device of a rank."""
        return device_of(rank, self.compute, self.compute_from_rank)

    def placed(self, node: int | None) -> dict[str, object]:
        """Return the manifest's entry for data on a NUMA node; with None the memory's policy chooses the node."""
        home = self.memory.home if node is None and self.memory is not None else node
        return {"policy": "interleave"} if home is None else {"node": home}

    def transfer_s(self, rank: int, last: int) -> float:
        """Return the seconds that `rank` needs to fetch a cache line written by `last`; 0 without a memory model."""
        return 0.0 if self.memory is None else self.memory.fetch_s(rank, last)
