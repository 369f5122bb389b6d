"""The machine's NUMA nodes, cores and hardware threads, which the kernel lists under /sys/devices/system.

Only the CPUs that this process may use count (`os.sched_getaffinity`). In a container or a batch job these are fewer
than the machine has. Without that folder, as on macOS, every CPU counts as a core of one node.
"""

import math
from collections import Counter
from collections.abc import Iterator, Set
from dataclasses import dataclass, field, replace
from itertools import count, islice
from pathlib import Path
from typing import NamedTuple

from harness.environment.core_speeds import SYSFS, find_slow_cpus
from harness.environment.system import allowed_cpus, parse_cpu_list
from harness.errors import UserError

# A "place" is room for one thread of a worker: a core, or a hardware thread with the policy "siblings".
FEWEST_PLACES = 2  # a single fast core is too few for a parallel run, and for a calibration


@dataclass(frozen=True)
class Core:
    """A physical core.

    Args:
        cpus: its hardware threads, as the kernel numbers them, ascending.
        node: its NUMA node.
        socket: the index by which workers are spread: the index of its NUMA node, or a virtual socket.
        package: the physical processor of its node, which may have several nodes; None if unknown.
        siblings: all its hardware threads, with those that this process may not use; empty if unknown.
    """

    cpus: tuple[int, ...]
    node: int
    socket: int
    package: int | None = None
    siblings: tuple[int, ...] = field(default=(), compare=False, repr=False)


@dataclass(frozen=True)
class Seat:
    """The hardware threads of one worker, ascending, and their socket."""

    cpus: tuple[int, ...]
    socket: int


class MachineSizes(NamedTuple):
    """The sizes for a simulation of this machine. `cores_per_socket` is rounded up if the cores divide unevenly."""

    sockets: int
    cores_per_socket: int
    cores: int


@dataclass(frozen=True)
class Topology:
    """The cores workers may run on, by socket.

    Args:
        cores: ordered by socket, then by first hardware thread; `choose_cores` puts fast cores first.
        virtual: whether the sockets are virtual, made by splitting fewer NUMA nodes.
        spare_cpus: the hardware threads of slow cores, which get workers only if the other cores are too few.
    """

    cores: tuple[Core, ...]
    virtual: bool = False
    spare_cpus: tuple[int, ...] = ()

    @property
    def num_sockets(self) -> int:
        """The number of sockets, real or virtual."""
        return len({core.socket for core in self.cores})

    @property
    def num_cores(self) -> int:
        """The number of distinct physical cores, which several virtual sockets may share."""
        return len({core.cpus for core in self.cores})

    def list_cpus(self) -> tuple[int, ...]:
        """Return the hardware threads of all cores, ascending."""
        return tuple(sorted({cpu for core in self.cores for cpu in core.cpus}))

    def count_real_sockets(self) -> int:
        """Return the number of processors, but at least 2 with several NUMA nodes, as hardware=numa2 uses them."""
        packages = {core.node if core.package is None else core.package for core in self.cores}
        nodes = {core.node for core in self.cores}
        return max(len(packages), min(len(nodes), 2))

    def group_nodes(self) -> Topology:
        """Return the same machine with its real sockets, each of which may have several NUMA nodes."""
        return self.with_sockets(self.count_real_sockets())

    def find_layout(self, most_cores: int) -> MachineSizes:
        """Return the layout of the workers that are spread over the real sockets, one on each usable core."""
        cores = min(self.num_cores, most_cores)
        sockets = min(self.count_real_sockets(), cores)
        return MachineSizes(sockets, math.ceil(cores / sockets), cores)

    def choose_cores(self, num_places: int = FEWEST_PLACES, policy: str = "spread") -> Topology:
        """Return a topology without spare cores: the fast ones, and as many slow ones as `num_places` needs."""
        cores = tuple(core for core in self.cores if core.cpus[0] not in self.spare_cpus)
        for core in self.cores:
            if core.cpus[0] in self.spare_cpus and Topology(cores).num_places(policy) < num_places:
                cores += (core,)
        return Topology(cores, self.virtual)

    def with_sockets(self, num_sockets: int) -> Topology:
        """Return the same machine with `num_sockets` sockets.

        The sockets are the machine's first processors, each with all its NUMA nodes. With too few processors, the nodes
        are divided among the sockets; with too few nodes, the cores are split into virtual sockets. With fewer cores
        than sockets, several sockets have the same core.
        """
        if num_sockets > self.num_sockets:  # too few nodes: divide the cores evenly among virtual sockets
            total = max(len(self.cores), num_sockets)
            repeated = [self.cores[index % len(self.cores)] for index in range(total)]  # a core repeats if too few
            cores = tuple(replace(core, socket=index * num_sockets // total) for index, core in enumerate(repeated))
            return Topology(cores, virtual=True)
        package_by_core = [core.socket if core.package is None else core.package for core in self.cores]
        packages = sorted(set(package_by_core))
        if len(packages) >= num_sockets:  # each processor becomes a socket, and those beyond `num_sockets` stay unused
            sockets = [packages.index(package) for package in package_by_core]
        else:  # too few processors: divide the nodes, which are the sockets so far, among the new sockets
            sockets = [core.socket * num_sockets // self.num_sockets for core in self.cores]
        renumbered = [replace(core, socket=socket) for core, socket in zip(self.cores, sockets, strict=True)]
        used = [core for core in renumbered if core.socket < num_sockets]
        return replace(self, cores=tuple(sorted(used, key=lambda core: (core.socket, core.cpus))))

    def num_places(self, policy: str) -> int:
        """Return the number of cores, or of hardware threads for the policy "siblings": each seats one worker."""
        return len(self.list_cpus()) if policy == "siblings" else self.num_cores

    def check_policy(self, policy: str) -> None:
        """Refuse "siblings", with a `UserError`, if no core has two hardware threads."""
        if policy == "siblings" and all(len(core.cpus) == 1 for core in self.cores):
            raise UserError(
                "hardware.pin_policy=siblings needs cores with two hardware threads, and those that this process may "
                "use have one each: use hardware=sim_cpu hardware.memory.pin_policy=siblings instead"
            )

    def seats(self, num_workers: int, cpus_per_worker: int = 1, policy: str = "spread") -> list[Seat]:
        """Return the hardware threads that each worker is pinned to, all on one socket.

        Args:
            policy: "spread" goes over the sockets in turn, "fill" takes all cores of one socket before the next socket;
                both take second hardware threads once every core is taken. "siblings" takes all hardware threads of a
                core before the next core, and all cores of a socket before the next socket.

        >>> cores = tuple(Core((cpu, cpu + 4), node=cpu // 2, socket=cpu // 2) for cpu in range(4))
        >>> [seat.cpus for seat in Topology(cores).seats(6)]
        [(0,), (2,), (1,), (3,), (4,), (6,)]
        >>> [seat.cpus for seat in Topology(cores).seats(6, policy="fill")]
        [(0,), (1,), (2,), (3,), (4,), (5,)]
        >>> [seat.cpus for seat in Topology(cores).seats(6, policy="siblings")]
        [(0,), (4,), (1,), (5,), (2,), (6,)]
        """
        if self.spare_cpus:
            return self.choose_cores(num_workers * cpus_per_worker, policy).seats(num_workers, cpus_per_worker, policy)

        # List each socket's seats, sort them all, and take the first. They sort by "layer" (see `_deal_threads`), so
        # that free hardware threads come before reused ones. Within a layer, "spread" alternates between the sockets.
        ranked = []
        for socket in sorted({core.socket for core in self.cores}):
            cores = [core.cpus for core in self.cores if core.socket == socket]
            taken: Counter[tuple[int, int]] = Counter()  # the number of this socket's seats so far, by layer
            for layer, cpus in islice(_deal_threads(cores, cpus_per_worker, policy == "siblings"), num_workers):
                sort_key = (layer, taken[layer], socket) if policy == "spread" else (layer, socket, taken[layer])
                taken[layer] += 1
                ranked.append((sort_key, Seat(cpus, socket)))
        return [seat for _, seat in sorted(ranked, key=lambda entry: entry[0])[:num_workers]]

    def nodes_beneath(self, socket: int) -> tuple[int, ...]:
        """Return the NUMA nodes of a socket's cores, ascending."""
        return tuple(sorted({core.node for core in self.cores if core.socket == socket}))

    def describe(self) -> list[dict[str, object]]:
        """Return one dictionary per core, for the manifest."""
        return [{"cpus": list(core.cpus), "node": core.node, "socket": core.socket} for core in self.cores]


def read_topology(root: Path = SYSFS, allowed: Set[int] | None = None) -> Topology:
    """Read the topology of this machine.

    Args:
        root: the folder with the kernel's `node` and `cpu` folders.
        allowed: the hardware threads to use; None for those this process may run on.
    """
    allowed = allowed_cpus() if allowed is None else allowed
    node_by_cpu = {cpu: node for node, cpus in _read_nodes(root) for cpu in cpus}
    siblings = {_read_siblings(root, cpu) for cpu in allowed}
    used_nodes = sorted({node_by_cpu.get(cpu, 0) for cpu in allowed})
    socket_by_node = {node: socket for socket, node in enumerate(used_nodes)}
    # One package for each node: a virtual machine may show every core of a node as a package of its own.
    package_by_node = {node_by_cpu.get(cpu, 0): _read_package(root, cpu) for cpu in sorted(allowed)}
    cores = []
    for threads in siblings:
        cpus = tuple(cpu for cpu in threads if cpu in allowed)
        node = node_by_cpu.get(cpus[0], 0)
        cores.append(Core(cpus, node, socket_by_node[node], package_by_node[node], threads))
    # With several nodes, leaving cores out could remove a socket that the user has asked for.
    slow = find_slow_cpus(allowed, root) if len(socket_by_node) == 1 else ()
    return Topology(tuple(sorted(cores, key=lambda core: (core.socket, core.cpus))), spare_cpus=slow)


def _read_nodes(root: Path) -> Iterator[tuple[int, list[int]]]:
    for folder in sorted((root / "node").glob("node[0-9]*")):
        yield int(folder.name.removeprefix("node")), parse_cpu_list((folder / "cpulist").read_text())


def _read_package(root: Path, cpu: int) -> int | None:
    path = root / "cpu" / f"cpu{cpu}" / "topology" / "physical_package_id"
    return int(path.read_text()) if path.exists() else None


def _read_siblings(root: Path, cpu: int) -> tuple[int, ...]:
    path = root / "cpu" / f"cpu{cpu}" / "topology" / "thread_siblings_list"
    siblings = parse_cpu_list(path.read_text()) if path.exists() else [cpu]
    return tuple(siblings) if cpu in siblings else (cpu,)


def _deal_threads(
    cores: list[tuple[int, ...]], cpus_per_worker: int, siblings: bool
) -> Iterator[tuple[tuple[int, int], tuple[int, ...]]]:
    """Yield the hardware threads of a socket for its workers, one worker after the other, without end.

    Args:
        cores: the hardware threads of each core.
        siblings: whether the threads of one core follow each other, beginning with the core that has the most.

    Yields:
        the worker's "layer" and its hardware threads. The layer is (passes, depth) of its last thread: how often all
        threads have been assigned already, and the thread's index in its core (always 0 with `siblings`).
    """
    # List each hardware thread as (depth, cpu), in the order in which workers get them.
    if siblings:
        threads = [(0, cpu) for cpus in sorted(cores, key=len, reverse=True) for cpu in cpus]
    else:  # the first threads of all cores come before their second threads
        threads = sorted((thread for cpus in cores for thread in enumerate(cpus)), key=lambda thread: thread[0])
    for first in count(0, cpus_per_worker):
        positions = range(first, first + cpus_per_worker)
        assigned = [threads[position % len(threads)] for position in positions]
        passes = positions[-1] // len(threads)
        depth, _ = assigned[-1]
        yield (passes, depth), tuple(sorted({cpu for _, cpu in assigned}))
