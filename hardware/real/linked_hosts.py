"""Hardware that consists of hosts on this machine with slow links, so that runs wait for the network.

The hosts share this machine's cores. An idle link passes a short burst at once, so 64 KiB at 1 Gb/s arrive sooner than
over a cable. With shorter bursts, the kernel's work for packets would slow whole runs down.
"""

import os
import shutil
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, fields, replace
from functools import cached_property
from typing import Any, ClassVar, override

from hardware.base import Execution, Hardware, crowd
from hardware.real.control.stragglers import check_stragglers
from hardware.real.cores.idle_cores import put_idle_cores_first
from hardware.real.cores.topology import Topology, read_topology
from hardware.real.machine import RealMachine
from hardware.real.namespaces import Links, address, connected
from hardware.real.workers.crew import Crew
from harness.core.program.program import Program
from harness.environment.system import UNPINNED, may_pin, require_linux
from harness.errors import UserError
from harness.rules import Count, Positive
from twinclock_imports.openmp_binding import note_hidden_cores
lazy from hardware.real.workers.processes import run_in_processes  # only a run needs it


@dataclass(frozen=True)
class LinkedHosts(Hardware):
    """Hosts that are network namespaces of this machine, one worker each, with gloo over TCP between them.

    Their links have the bandwidth and latency of the settings. Their processors are this machine's cores, which they
    share if there are fewer cores than hosts: computing then takes longer than on separate hosts.

    Args:
        num_workers: the number of hosts, with one worker each.
        network: the links between the hosts.
        pinning: whether each worker is bound to a core.
        timeout_s: the timeout of collectives.
        stragglers: factor of a rank's computing time, by rank: 4 is four times as slow.
    """

    kind: ClassVar[str] = "real"
    clock_kind: ClassVar[str] = "wall"
    evaluates_on_workers: ClassVar[bool] = True
    shares_memory: ClassVar[bool] = False

    num_workers: Count
    network: Links
    pinning: bool
    timeout_s: Positive
    stragglers: dict[int, Positive] = field(default_factory=dict)

    @property
    @override
    def workers_offered(self) -> int:
        return self.num_workers

    @override
    def sequential(self) -> Hardware:
        # a single worker needs no network
        return RealMachine(
            num_workers=1,
            num_nodes=None,
            strict=False,
            pinning=self.pinning,
            pin_policy="spread",
            memory_policy="first_touch",
            intra_op_threads=1,
            simd=None,
            timeout_s=self.timeout_s,
            stragglers=self.stragglers,
        )

    @override
    def check_there(self) -> None:
        require_linux("hardware=netns4", "use a simulated cluster, such as hardware=sim_ethernet")
        instead = "or simulate the same links by hardware=sim_netns4"
        if os.geteuid() != 0:
            raise UserError(f"hardware=netns4 needs root, to make network namespaces: run it as root, {instead}")
        if not (shutil.which("ip") and shutil.which("tc")):
            raise UserError(f"hardware=netns4 needs the programs ip and tc: install iproute2, {instead}")
        with connected(1, self.network):  # one host needs the same permissions and programs as several
            pass

    @override
    def check(self, num_servers: int = 0) -> list[str]:
        check_stragglers(self.stragglers, self.workers_offered)
        sharing = self._describe_oversubscription(num_servers)
        unpinned = UNPINNED if self.pinning and not may_pin() else ""
        return [notice for notice in (sharing, unpinned) if notice] + note_hidden_cores()

    @override
    def move_servers(self, servers: range, have_own_hosts: bool) -> Hardware:
        if have_own_hosts:
            return self
        settings = {setting.name: getattr(self, setting.name) for setting in fields(LinkedHosts)}
        return _HostsWithServers(**settings, servers=servers)

    @override
    def execute(self, program: Program, progress: Callable[[int], None]) -> Execution:
        try:
            with connected(max(self.hosts) + 1, self.network) as namespaces:
                crew = replace(self._crew, namespaces=[namespaces[host] for host in self.hosts])
                execution = run_in_processes(crew, program, progress)
        except (UserError, KeyboardInterrupt) as failure:
            return Execution(failure=failure)
        execution.facts = {**self._collect_facts(), "workers": "processes", **execution.facts}
        if self._describe_oversubscription():
            execution.tags.append("oversubscribed")
        return execution

    @cached_property
    def _topology(self) -> Topology:
        return put_idle_cores_first(read_topology())

    @property
    def _crew(self) -> Crew:
        """The workers of a run. They see this machine as a single socket with one NUMA node."""
        workers = self.workers_offered
        cpus = [self._topology.list_cpus()] * workers  # an unpinned worker may run on every CPU
        if self.pinning:
            cpus = [seat.cpus for seat in self._topology.seats(workers)]
        return Crew(
            cpus=cpus,
            nodes=[0] * workers,  # the socket of each worker
            beneath=[(0,)],  # the NUMA nodes of each socket
            virtual=False,
            numa_nodes=[0],
            memory_policy="first_touch",
            intra_op_threads=1,
            simd=None,
            timeout_s=self.timeout_s,
            addresses=[address(host) for host in self.hosts],
        )

    def _describe_oversubscription(self, num_servers: int = 0) -> str:
        workers = self.workers_offered
        cores = self._topology.num_cores
        if workers <= cores:
            return ""
        noun = "cores" if cores > 1 else "core"
        return f"{crowd(workers, num_servers)} share {cores} {noun}, so each computes more slowly"

    def _collect_facts(self) -> dict[str, Any]:
        crew = self._crew
        is_pinned = self.pinning and may_pin()
        return {"addresses": crew.addresses, "pinning": list(map(list, crew.cpus)) if is_pinned else None}


@dataclass(frozen=True, kw_only=True)
class _HostsWithServers(LinkedHosts):
    """The same hosts, where the ranks `servers` share the workers' hosts, round robin."""

    servers: range

    @property
    @override
    def hosts(self) -> Sequence[int]:
        worker_hosts = range(self.servers.start)  # the workers are the ranks before the servers
        server_hosts = [rank % len(worker_hosts) for rank in self.servers]
        num_hosts = self.workers_offered - len(self.servers)  # any ranks after the servers get hosts of their own too
        return [*worker_hosts, *server_hosts, *range(len(worker_hosts), num_hosts)]
