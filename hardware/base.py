"""The interface of all hardware: where workers run, and what their clock measures."""

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any, ClassVar, Literal

from harness.core.contract.interleaving import Interleaving
from harness.core.contract.observation import Observation
from harness.core.declarations.preflight import Axis
from harness.core.measuring.measures import Measures, distributions
from harness.core.program.program import Program
from harness.errors import UserError, require
from harness.rules import Component, Count, shared_settings
from harness.target import EXCHANGE

MEMORY_POLICIES = r"first_touch|interleave|bind:(\d+)"  # see hardware/real/cores/placement.py
PinPolicy = Literal["spread", "fill", "siblings"]  # see `hardware.real.cores.topology.Topology.seats`


def check_memory_policy(
    field_name: str, policy: str, nodes: Sequence[int] | None = None, place: str = "NUMA node"
) -> None:
    """Refuse a policy that does not match `MEMORY_POLICIES`, or binds to a node that is not in `nodes`.

    Args:
        place: the word that error messages use for a node.

    Raises:
        UserError: naming the field.
    """
    matched = re.fullmatch(MEMORY_POLICIES, policy)
    require(matched is not None, field_name, f"must be first_touch, interleave or bind:<{place.split()[-1]}>", policy)
    assert matched is not None
    is_node_in_use = nodes is None or matched[1] is None or int(matched[1]) in nodes
    numbers = ", ".join(map(str, nodes or ()))
    require(is_node_in_use, field_name, f"must bind to a {place} in use, one of {numbers}", policy)


@dataclass(frozen=True)
class WorkerReport:
    """How one worker spent its time, in seconds of the run's own clock.

    Communication and idle time are the exposed parts, which computing does not hide.

    Args:
        finish_s: the time at which the worker returned from `train`.
        comm_s: time in communication after the last participant arrived.
        idle_s: time waiting for other participants to arrive.
        compute_s: time in computation; the rest of workers x time is "other", such as issuing work to an accelerator.
        sent_bytes: payload sent.
        peak_bytes: peak memory, or None if it cannot be measured per worker (threads, simulated ranks).
        device_peak_bytes: peak memory of the tensors on the worker's GPU, or None without a GPU.
        data_s: time in reading batches, or waiting for loader processes.
    """

    rank: int
    finish_s: float
    compute_s: float
    comm_s: float
    idle_s: float
    sent_bytes: int
    peak_bytes: int | None = None
    device_peak_bytes: int | None = None
    data_s: float = 0.0


@dataclass
class Execution:
    """The outcome of running a program.

    Args:
        observations: the snapshots, sorted by `samples`.
        workers: one report per worker; empty if the run failed.
        facts: what the machine actually did (pinning, placement, virtual sockets), for the manifest.
        metrics: what only this hardware can measure, by key of docs/reference/metrics.md (`async/*`, `sim/*`).
        timeline: writes a file of every worker's activities, in the trace event format; None if they are unknown.
        tags: labels for every record of this run, such as "virtual-sockets".
        interleavings: the recorded decisions that depended on timing, by rank.
        failure: why the run did not finish, or None; what was observed until then is kept.
        measures: what the ranks have measured; `metrics` has its statistics.
        may_hold_locks: whether a failed run has left a lock held in this process, which an evaluation might wait for.
    """

    observations: list[Observation] = field(default_factory=list)
    workers: list[WorkerReport] = field(default_factory=list)
    facts: dict[str, Any] = field(default_factory=dict)
    metrics: dict[str, Any] = field(default_factory=dict)
    timeline: Callable[[Path], object] | None = None
    tags: list[str] = field(default_factory=list)
    interleavings: list[Interleaving] = field(default_factory=list)
    failure: BaseException | None = None
    measures: list[Measures] = field(default_factory=list)
    may_hold_locks: bool = field(default=False, kw_only=True)

    @property
    def run_s(self) -> float:
        """The time at which the last worker finished, on the run's own clock."""
        return max((report.finish_s for report in self.workers), default=0.0)

    def add_measures(self, measures: Sequence[Measures]) -> None:
        """Add the statistics of all ranks' measurements; contradictory measurements make the run fail."""
        self.measures = list(measures)
        try:
            self.metrics |= distributions(measures)
        except UserError as error:
            self.failure = self.failure or error


@dataclass(frozen=True)
class KnownHardwareSettings:
    """The settings that the harness reads from any hardware. A setting that a hardware lacks has its default.

    Args:
        compute: the `Compute` of simulated devices.
        compute_from_rank: the `Compute` of each further kind of device, by its first rank.
        network: the `Network` of simulated devices.
        cores: the number of cores on which simulated workers take turns.
        simd: the vector instructions to which torch is limited.
        stragglers, slowdowns, deaths: the injected slowdowns and deaths, by rank.
        intra_op_threads: torch's threads in each real worker.
        tf32, cudnn_benchmark: torch's switches for GPUs.
        transport: how the workers on this machine's cores exchange tensors, or those of its twin.
        memory_policy: how a real machine places shared pages on its NUMA nodes.
    """

    compute: Any = None
    cores: int | None = None
    simd: str | None = None
    stragglers: Mapping[int, Any] = field(default_factory=dict)
    slowdowns: Mapping[int, Any] = field(default_factory=dict)
    deaths: Mapping[int, Any] = field(default_factory=dict)
    network: Any = None
    intra_op_threads: int = 1
    tf32: bool | None = None
    cudnn_benchmark: bool = False
    compute_from_rank: Mapping[int, Any] = field(default_factory=dict)
    transport: str = "gloo"
    memory_policy: str | None = None


@dataclass(frozen=True)
class Hardware(Component, ABC):
    """The machine on which workers run, and the clock that measures them.

    Args:
        num_workers: the number of workers; None for one worker per core.
    """

    kind: ClassVar[str]  # "real" or "simulated"
    clock_kind: ClassVar[str]  # "wall" or "virtual"
    joins_world: ClassVar[bool] = False  # whether a launcher such as torchrun has started the workers
    evaluates_on_workers: ClassVar[bool] = False  # whether workers can evaluate together (`Place.all_reduce_aside`)
    device_per_rank: ClassVar[bool] = False  # whether every rank has an accelerator, which servers would leave idle

    num_workers: Count | None

    @property
    @abstractmethod
    def shares_memory(self) -> bool:
        """Whether all workers can access the same tensors in shared memory."""

    @property
    @abstractmethod
    def workers_offered(self) -> int:
        """The number of workers: `num_workers`, or this machine's default if `num_workers` is None."""

    @property
    def known_settings(self) -> KnownHardwareSettings:
        """The settings that the harness reads. Override this if your settings have other names or meanings."""
        return shared_settings(self, KnownHardwareSettings)

    @property
    def runs_kernels(self) -> bool:
        """Whether native kernels can run here."""
        return True

    @property
    def has_gpus(self) -> bool:
        """Whether workers compute on GPUs, real or simulated."""
        return self.device_per_rank

    @property
    def hosts(self) -> Sequence[int]:
        """The host of each rank; a fault kills a whole host. On one machine each rank counts as a host."""
        return range(self.workers_offered)

    @property
    def ranks_on_this_host(self) -> int:
        """The number of ranks whose memory this host provides."""
        return self.workers_offered

    def device_for_dry_runs(self) -> str:
        """Return the device on which this process runs dry runs, without initializing the device."""
        return "cuda:0" if self.kind == "real" and self.device_per_rank else "cpu"

    def device_for_evaluations(self) -> str:
        """Return the device on which this process may evaluate snapshots while the workers pause."""
        return "cpu"

    @property
    def how_to_share_memory(self) -> str:
        """Advice on how to make the workers of this hardware share memory; empty if nothing helps."""
        return ""

    @property
    def why_no_fake_tensors(self) -> str:
        """The reason why this hardware cannot run a model of fake tensors; empty if it can."""
        return "computes with values"

    def sequential(self) -> Hardware:
        """Return the same hardware with one worker and no parallelism, for the sequential baseline."""
        return replace(self, num_workers=1)

    def without_interleaving(self) -> Hardware:
        """Return this hardware with the memory policy `first_touch` in place of `interleave`; `bind` stays.

        Interleaving would put most pages of a single worker on other sockets, and so inflate every speedup over it.
        """
        is_interleaved = self.known_settings.memory_policy == "interleave"
        local: dict[str, Any] = {"memory_policy": "first_touch"}
        return replace(self, **local) if is_interleaved else self

    def place_servers(self, first_server: int) -> Hardware:
        """Return this hardware with the servers, the ranks from `first_server` on, at their configured site or rack."""
        return self

    def move_servers(self, servers: range, have_own_hosts: bool) -> Hardware:
        """Return this hardware with the servers on CPUs, either of the workers' hosts or of one extra host each."""
        return self

    def check(self, num_servers: int = 0) -> list[str]:
        """Refuse settings that cannot work, before anything starts.

        Args:
            num_servers: how many of the workers are servers; messages name them separately.

        Returns:
            notices: one line for each deviation from the requested settings (virtual sockets, shared cores).

        Raises:
            UserError: if this hardware is not available.
        """
        return []

    def check_there(self) -> None:
        """Refuse hardware that this machine does not have, before any data is loaded.

        Raises:
            UserError: naming what to use instead.
        """

    def check_size(self) -> None:
        """Refuse a number of ranks that this hardware cannot start, before other checks use that number.

        Raises:
            UserError: naming the possible number.
        """

    def in_its_words(self, refusal: str) -> str:
        """Reword an error that suggests a number of workers, so that the advice applies to this hardware."""
        return refusal

    def check_alike(self, axes: Sequence[Axis]) -> None:
        """Refuse settings that make ranks differ, if the simulation collapses symmetric ranks into one.

        Raises:
            UserError: naming the setting, and what would work.
        """

    def even(self) -> Hardware:
        """Return this hardware without stragglers, jitter, deaths and background traffic, as predictions assume."""
        return self

    def without_stragglers(self) -> Hardware:
        """Return this hardware without the stragglers, slowdowns and deaths that its settings inject."""
        injected = {setting.name for setting in fields(self)} & {"stragglers", "slowdowns", "deaths"}
        healthy: dict[str, Any] = {name: {} for name in injected if getattr(self, name)}
        return replace(self, **healthy) if healthy else self

    def extend_timeout(self, seconds: float) -> Hardware:
        """Return this hardware with a `timeout_s` that is longer by `seconds`, if it has that setting."""
        timeout_s = getattr(self, "timeout_s", None)
        longer: dict[str, Any] = {} if timeout_s is None else {"timeout_s": timeout_s + seconds}
        return replace(self, **longer)

    def time_averaging(self, program: Program, execution: Execution, start_s: float) -> float | None:
        """Return the seconds that averaging the replicas takes at `start_s` (see `averaging.py`); None if unknown."""
        return execution.metrics.get(EXCHANGE)

    def check_timed(self, large: Program) -> None:
        """Predict `large`, a program with fake tensors, and refuse it if it cannot serve as a `Program.timed_as`.

        Raises:
            UserError: if `large` cannot be predicted, for example for lack of memory.
        """
        raise UserError(f"{type(self).__name__} has no clock of a larger model: use hardware=sim_dgx or sim_sites")

    @abstractmethod
    def execute(self, program: Program, progress: Callable[[int], None]) -> Execution:
        """Run the program on `workers_offered` workers and wait for the end.

        Whatever happens, no process, thread, shared segment or port is left behind. The failure of a worker is not
        raised but returned in `Execution.failure` (`WorkerFailed`, `Diverged`, `UserError` or KeyboardInterrupt), with
        what was observed until then.

        Args:
            progress: called now and then, in the calling thread, with the global samples processed so far. If it is a
                `Monitor`, it also receives the snapshots during the run.
        """


def crowd(num_ranks: int, num_servers: int) -> str:
    """Describe the number of workers and servers for a message, with the setting that decides the number.

    >>> crowd(3, 0), crowd(3, 1)
    ('hardware.num_workers=3: 3 workers', 'hardware.num_workers=2: 2 workers and 1 server')
    """
    words = []
    for count, noun in ((num_ranks - num_servers, "worker"), (num_servers, "server")):
        if count:
            words.append(f"{count} {noun}s" if count > 1 else f"{count} {noun}")
    return f"hardware.num_workers={num_ranks - num_servers}: {' and '.join(words)}"
