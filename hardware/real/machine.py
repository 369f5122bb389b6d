"""Hardware that consists of this machine's CPU cores: workers are pinned threads or processes."""

import math
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any, ClassVar, Self, override

from hardware.base import Execution, Hardware, PinPolicy, check_memory_policy, crowd
from hardware.real.control.stragglers import check_stragglers
from hardware.real.cores.idle_cores import find_idle_seat, put_idle_cores_first
from hardware.real.cores.placement import explain_placement_refusal
from hardware.real.cores.simd import LevelName, check_level
from hardware.real.cores.topology import FEWEST_PLACES, Seat, Topology, read_topology
from hardware.real.transport.choice import Transport, TransportSetting, find_default_transport
from hardware.real.workers.crew import Crew
from harness.core.program.program import Program
from harness.environment.limits import cpu_quota
from harness.environment.system import OFF_LINUX, UNPINNED, is_linux, may_pin
from harness.errors import UserError, require
from harness.rules import Count, Positive, optional
from twinclock_imports.openmp_binding import note_hidden_cores
lazy from hardware.real.threads import run_in_threads
lazy from hardware.real.workers.processes import run_in_processes  # only a run needs it


@dataclass(frozen=True)
class RealMachine(Hardware):
    """The cores of this machine and its NUMA nodes.

    Workers are threads if the algorithm spends its time in a native kernel that releases the GIL, and
    processes with a process group otherwise. Slow cores, which many laptops have, get workers only if `num_workers`
    exceeds the fast ones.

    Args:
        num_nodes: the number of sockets to use; None for all NUMA nodes. If the machine has fewer nodes, its cores
            are split into virtual sockets, unless `strict`.
        strict: whether virtual sockets, more workers than cores, and a pinning or a placement of memory that the system
            denies are refused instead of noted.
        pinning: whether each worker is bound to its own hardware threads.
        pin_policy: spread (workers in turn over the sockets), fill (all cores of one socket before the next one's) or
            siblings (all hardware threads of one core before the next core).
        memory_policy: the NUMA policy of shared tensors and data rows that request no node: first_touch,
            interleave or bind:<NUMA node>.
        intra_op_threads: torch's threads, and cores, per worker.
        simd: the vector instructions that torch may use: default, avx2 or avx512; None for all that the processor has.
            With a value no native kernels run, since they would use all instructions.
        timeout_s: the timeout of collectives.
        stragglers: factor of a rank's computing time, by rank: 4 is four times as slow.
        transport: how processes exchange tensors: shared_memory, gloo (TCP), or auto for shared memory where it is
            safe. Files and runs that lack this setting were made before it existed, and keep gloo.
    """

    kind: ClassVar[str] = "real"
    clock_kind: ClassVar[str] = "wall"
    evaluates_on_workers: ClassVar[bool] = True

    num_nodes: Count | None
    strict: bool
    pinning: bool
    pin_policy: PinPolicy
    memory_policy: str
    intra_op_threads: Count
    simd: LevelName | None
    timeout_s: Positive
    stragglers: dict[int, Positive] = field(default_factory=dict)
    transport: TransportSetting = optional("gloo")

    def __post_init__(self) -> None:
        super().__post_init__()
        check_level(self.simd)
        check_memory_policy("hardware.memory_policy", self.memory_policy)

    @property
    def shares_memory(self) -> bool:
        """True: workers always share memory."""
        return True

    @property
    def runs_kernels(self) -> bool:
        """Whether native kernels run, which they do not if `simd` limits the vector instructions."""
        return self.simd is None

    @property
    def transport_in_effect(self) -> Transport:
        """The transport that worker processes use on this machine."""
        return find_default_transport() if self.transport == "auto" else self.transport

    @override
    def sequential(self) -> Self:
        return replace(self, num_workers=1, intra_op_threads=1)

    @property
    def workers_offered(self) -> int:
        """The number of workers: `num_workers`, or one per core; with `pin_policy=siblings`, one per hardware thread.

        Slow cores do not count, and a container's CPU quota limits the number of cores.
        """
        usable_cpus = min(self.topology.num_places(self.pin_policy), self._quota)
        return self.num_workers or max(int(usable_cpus) // self.intra_op_threads, 1)

    @cached_property
    def _quota(self) -> float:  # how many CPUs a container lets this process use
        return cpu_quota() or math.inf

    @cached_property
    def _whole_topology(self) -> Topology:
        return read_topology()

    @cached_property
    def topology(self) -> Topology:
        """The cores in use: all fast ones, and as many slow ones as the workers need, in `num_nodes` sockets."""
        threads = self.intra_op_threads
        cpus_needed = self.num_workers * threads if self.num_workers else max(FEWEST_PLACES, threads)
        machine = self._whole_topology.choose_cores(cpus_needed, self.pin_policy)
        if self.num_nodes is None or not is_linux():  # only Linux can keep a worker on a socket
            return machine
        return machine.with_sockets(self.num_nodes)

    @override
    def check_there(self) -> None:
        rule = "must be auto or gloo on this machine, since shared memory needs Linux on x86-64"
        # The default transport is shared memory exactly where that works, and gloo works everywhere.
        is_available = self.transport_in_effect in ("gloo", find_default_transport())
        require(is_available, "hardware.transport", rule, self.transport)
        if self._pins:
            self.topology.check_policy(self.pin_policy)

    def check(self, num_servers: int = 0) -> list[str]:
        """Refuse settings that this machine cannot run; return notices about virtual sockets, shared and slow cores.

        Raises:
            UserError: if `strict`, or if memory is bound to a node that does not exist.
        """
        check_stragglers(self.stragglers, self.workers_offered)
        check_memory_policy("hardware.memory_policy", self.memory_policy, self._numa_nodes)
        possible = self._note_virtual_sockets(), self._note_oversubscription(num_servers), self._note_unpinned_workers()
        notices = self._refuse_if_strict([notice for notice in possible if notice])
        if self.memory_policy != "first_touch":
            notices += self.check_placement(f"hardware.memory_policy={self.memory_policy}")
        return notices + self._note_slow_cores() + note_hidden_cores()

    def count_sockets(self) -> int:
        """Return the number of sockets that have workers; 1 if the workers are not pinned."""
        return self._crew.num_nodes

    def check_placement(self, setting: str) -> list[str]:
        """Return a notice if the system does not let a setting place memory, or raise a `UserError` if `strict`."""
        has_several_nodes = len(self._numa_nodes) > 1  # with one NUMA node, nothing is lost without placement
        reason = explain_placement_refusal(self._numa_nodes) if has_several_nodes else ""
        if not reason:
            return []
        return self._refuse_if_strict([f"{setting} cannot place memory on NUMA nodes, since {reason}"])

    def execute(self, program: Program, progress: Callable[[int], None]) -> Execution:
        """Run the program in threads or processes; see `Hardware.execute`."""
        if program.algorithm.releases_gil(program.problem):
            execution = run_in_threads(self._crew, program, progress)
            workers = {"workers": "threads"}
        else:
            execution = run_in_processes(self._crew, program, progress, self.transport_in_effect)
            workers = {"workers": "processes", "transport": self.transport_in_effect}
        execution.facts = {**self._collect_facts(), **workers, **execution.facts}
        if self.topology.virtual:
            execution.tags.append("virtual-sockets")
        if self._note_oversubscription():
            execution.tags.append("oversubscribed")
        return execution

    def _refuse_if_strict(self, notices: list[str]) -> list[str]:
        if self.strict and notices:
            raise UserError(f"{notices[0]}: hardware.strict=true refuses this; set it to false or ask for less")
        return [f"{notice} (hardware.strict=true refuses this)" for notice in notices]

    @cached_property
    def _pins(self) -> bool:
        """Whether workers are pinned: the settings ask for it, and the system allows it."""
        return self.pinning and may_pin()

    @property
    def _numa_nodes(self) -> list[int]:
        return sorted({core.node for core in self.topology.cores})

    @cached_property
    def _seats(self) -> list[Seat]:
        """The hardware threads and the socket of each worker. Pinned workers prefer idle cores."""
        topology = put_idle_cores_first(self.topology) if self._pins else self.topology
        if self._pins and self.workers_offered == 1:
            keeps_node = self.memory_policy.startswith("bind")  # the user has chosen between local and remote memory
            return [find_idle_seat(topology, self.intra_op_threads, self.pin_policy, keeps_node)]
        return topology.seats(self.workers_offered, self.intra_op_threads, self.pin_policy)

    @property
    def _crew(self) -> Crew:
        """The workers of a run. Their nodes are the sockets that have workers, numbered from 0."""
        sockets = sorted({seat.socket for seat in self._seats})
        if self._pins:
            cpus = [seat.cpus for seat in self._seats]
            nodes = [sockets.index(seat.socket) for seat in self._seats]
            beneath = list(map(self.topology.nodes_beneath, sockets))  # the NUMA nodes of each socket
        else:  # every worker may run on every CPU, so the machine counts as one node
            cpus = [self.topology.list_cpus()] * self.workers_offered
            nodes = [0] * self.workers_offered
            beneath = [tuple(self._numa_nodes)]
        return Crew(
            cpus=cpus,
            nodes=nodes,
            beneath=beneath,
            virtual=self.topology.virtual,
            numa_nodes=self._numa_nodes,
            memory_policy=self.memory_policy,
            intra_op_threads=self.intra_op_threads,
            simd=self.simd,
            timeout_s=self.timeout_s,
            stragglers=self.stragglers,
        )

    def _note_virtual_sockets(self) -> str:
        """Return a notice if `num_nodes` exceeds the NUMA nodes, so that the sockets are virtual; otherwise ""."""
        if not self.topology.virtual:
            return ""
        cores = self.topology.num_cores
        sockets = self.num_nodes
        opening = f"hardware.num_nodes={sockets}: this machine has {_format_count(len(self._numa_nodes), 'NUMA node')}"
        if cores >= self.topology.num_sockets:
            return f"{opening}; its {cores} cores are split into {sockets} virtual sockets"
        return f"{opening} and {_format_count(cores, 'core')}, which {sockets} virtual sockets share"

    def _note_slow_cores(self) -> list[str]:
        """Return a notice about fast and slow cores, unless all cores are alike or the run leaves fast ones unused."""
        whole = self._whole_topology
        if not whole.spare_cpus:  # these are the hardware threads of slow cores
            return []
        num_fast = whole.choose_cores(num_places=0).num_cores  # with no worker to seat, only fast cores are chosen
        num_slow = whole.num_cores - num_fast
        opening = f"this machine has {_format_count(num_fast, 'fast core')} and {_format_count(num_slow, 'slow one')}"
        if num_slow_used := self.topology.num_cores - num_fast:
            return [f"{opening}: the run needs {num_slow_used} of the slow ones, which lowers its speedup per worker"]
        workers_on_fast_cores = self.topology.num_places(self.pin_policy) // self.intra_op_threads
        if self.workers_offered < workers_on_fast_cores:
            return []
        workers_on_all_cores = whole.num_places(self.pin_policy) // self.intra_op_threads
        return [f"{opening}: the run takes the fast ones (hardware.num_workers={workers_on_all_cores} takes all)"]

    def _note_unpinned_workers(self) -> str:
        """Return a notice if the settings about pinning have no effect; otherwise ""."""
        if not is_linux() and (self.pinning or self.num_nodes not in (None, 1)):
            return OFF_LINUX
        if self.pinning and not self._pins:
            return UNPINNED
        if self.pinning or self.pin_policy == "spread":  # "spread" is the default, so the user has asked for nothing
            return ""
        return f"hardware.pin_policy={self.pin_policy} has no effect: hardware.pinning=false binds no worker to a core"

    def _note_oversubscription(self, num_servers: int = 0) -> str:
        """Return a notice if the workers have more threads than the cores or the CPU quota allow; otherwise ""."""
        workers = self.workers_offered
        threads = self.intra_op_threads
        num_cpus = self.topology.num_places(self.pin_policy)  # cores, or hardware threads with pin_policy=siblings
        if workers * threads <= min(num_cpus, self._quota):
            return ""
        with_threads = f" with {threads} threads each" if threads > 1 else ""
        noun = "hardware thread" if self.pin_policy == "siblings" else "core"
        quota = f"a quota of {self._quota:.3g} CPU" + ("s" if self._quota != 1 else "")
        capacity = _format_count(num_cpus, noun) if num_cpus <= self._quota else quota
        return f"{crowd(workers, num_servers)}{with_threads} share {capacity}"

    def _collect_facts(self) -> dict[str, Any]:
        """Describe the machine and where its workers run, for the run's record."""
        crew = self._crew
        nodes = []
        for node, numa_nodes in enumerate(crew.beneath):
            ranks = [rank for rank in range(crew.num_workers) if crew.nodes[rank] == node]
            nodes.append({"numa_nodes": list(numa_nodes), "workers": ranks})
        return {
            "topology": self.topology.describe(),
            "virtual_sockets": self.topology.virtual,
            "oversubscribed": bool(self._note_oversubscription()),
            "pinning": [list(cpus) for cpus in crew.cpus] if self._pins else None,
            "nodes": nodes,
        }


def _format_count(number: int, noun: str) -> str:
    return f"{number} {noun}" + ("s" if number != 1 else "")
