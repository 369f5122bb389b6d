"""Topologies of networks.

Links are directed and named after a host and a port, or after their two ends: `host3.up`, `left-right`.
A link's number is its index in `Wires.names`. `name_ports` lists n `up` links and then n `down` links, so node i has
the links i and n + i. A route is a row of link numbers, in which -1 marks a hop that is not taken.
"""

from collections import Counter
from dataclasses import dataclass
from itertools import pairwise
from math import ceil, prod
from operator import itemgetter
from typing import Annotated, Any, ClassVar, override

import numpy as np

from hardware.simulated.network.base import GroupedNetwork, Network, Wires, name_ports
from hardware.simulated.network.graphs import find_shortest_paths, is_edge
from harness.errors import UserError, require
from harness.rules import Count, NonNegative, Positive, Within, optional

_ONE_CABLE = "is the latency of one cable, and a route has at least two"  # a `Network.latency_meaning`
Group = Annotated[int, Within(0, 65_535)]  # the number of a site or leaf; all lower ones get links too


@dataclass(frozen=True)
class Switch(Network):
    """Hosts on one switch that is never the bottleneck; each host has one full-duplex port.

    Args:
        latency_s: the latency from port to port.
        bandwidth_bytes_per_s: the bandwidth of a port in each direction.
    """

    latency_s: NonNegative
    bandwidth_bytes_per_s: Positive

    @override
    def hosts(self, num_devices: int) -> np.ndarray:
        return np.arange(num_devices)

    def wires(self, num_devices: int) -> Wires:
        """Return the links `host<i>.up` and `host<i>.down`."""
        latency_s = np.repeat([self.latency_s, 0.0], num_devices)  # the `up` link has the whole route's latency
        bandwidth = np.full(2 * num_devices, self.bandwidth_bytes_per_s)
        names = name_ports("host", num_devices)
        return Wires(names, latency_s, bandwidth, lambda a, b: np.stack([a, num_devices + b], 1))


@dataclass(frozen=True)
class Torus(Network):
    """A grid of hosts in which every line is a ring; routes go dimension by dimension, the shorter way around.

    Args:
        shape: the number of hosts in each dimension, the last one fastest; [n] is a ring.
        latency_s: the latency of a link between neighbours.
        bandwidth_bytes_per_s: the bandwidth of a link in each direction.
    """

    latency_meaning: ClassVar[str] = "is the latency of one hop"

    shape: list[Count]
    latency_s: NonNegative
    bandwidth_bytes_per_s: Positive

    def __post_init__(self) -> None:
        super().__post_init__()
        require(bool(self.shape), "hardware.network.shape", "must have a number of hosts", self.shape)

    @override
    def hosts(self, num_devices: int) -> np.ndarray:
        return np.arange(num_devices)

    def wires(self, num_devices: int) -> Wires:
        """Return the links `host<i>.<dimension>+` to the next host and `host<i>.<dimension>-` to the previous one."""
        size = prod(self.shape)
        rule = f"must have room for {num_devices} ranks, workers and servers (or take fewer hardware.num_workers)"
        require(size >= num_devices, "hardware.network.shape", rule, self.shape)
        names = []
        for dimension in range(len(self.shape)):
            names += name_ports("host", size, (f"{dimension}+", f"{dimension}-"))
        latency_s = np.full(len(names), self.latency_s)
        bandwidth = np.full(len(names), self.bandwidth_bytes_per_s)
        return Wires(names, latency_s, bandwidth, self._route)

    def _route(self, sources: np.ndarray, destinations: np.ndarray) -> np.ndarray:
        """Return the links of each route, shape (transfers, hops). All transfers advance together, hop by hop."""
        size = prod(self.shape)  # links are numbered in blocks of this size: 0+, 0-, 1+, 1-, ...
        position = np.array(np.unravel_index(sources, self.shape))  # (dimensions, transfers)
        target = np.array(np.unravel_index(destinations, self.shape))
        hops = [np.empty((len(sources), 0), np.int64)]
        for dimension, length in enumerate(self.shape):
            ahead = (target[dimension] - position[dimension]) % length  # the hops in the forward direction
            forward = 2 * ahead <= length
            num_hops = np.where(forward, ahead, length - ahead)
            for hop in range(int(num_hops.max(initial=0))):
                host = np.ravel_multi_index(tuple(position), self.shape)
                link = (2 * dimension + np.where(forward, 0, 1)) * size + host
                hops.append(np.where(hop < num_hops, link, -1)[:, None])
                step = np.where(hop < num_hops, np.where(forward, 1, -1), 0)
                position[dimension] = (position[dimension] + step) % length
        return np.concatenate(hops, 1)


@dataclass(frozen=True)
class FatTree(GroupedNetwork):
    """A tree of two levels: hosts on leaf switches, and these on a spine that is never the bottleneck.

    Args:
        hosts_per_leaf: the number of hosts on a leaf switch.
        latency_s: the latency of one cable: a route has two cables within a leaf, four between leaves.
        bandwidth_bytes_per_s: the bandwidth of a host's port in each direction.
        oversubscription: the bandwidth of a leaf's hosts divided by the leaf's bandwidth to the spine.
        server_leaf: the leaf of all servers, which has further ports for them; None for a leaf of their own.
    """

    latency_meaning: ClassVar[str] = _ONE_CABLE

    hosts_per_leaf: Count
    latency_s: NonNegative
    bandwidth_bytes_per_s: Positive
    oversubscription: Positive
    server_leaf: Group | None = optional(None)

    @override
    def hosts(self, num_devices: int) -> np.ndarray:
        return np.arange(num_devices)

    def wires(self, num_devices: int) -> Wires:
        """Return the links `host<i>.up`, `host<i>.down`, `leaf<i>.up` and `leaf<i>.down`."""
        leaf_of = self._group_servers(np.arange(num_devices) // self.hosts_per_leaf, self.server_leaf)
        num_leaves = int(leaf_of.max()) + 1
        names = name_ports("host", num_devices) + name_ports("leaf", num_leaves)
        leaf_bandwidth = self.bandwidth_bytes_per_s * self.hosts_per_leaf / self.oversubscription
        bandwidth = np.repeat([self.bandwidth_bytes_per_s, leaf_bandwidth], [2 * num_devices, 2 * num_leaves])

        def route(sources: np.ndarray, destinations: np.ndarray) -> np.ndarray:
            source_leaf, destination_leaf = leaf_of[sources], leaf_of[destinations]
            spine_hops = 2 * num_devices + np.stack([source_leaf, num_leaves + destination_leaf], 1)  # up, then down
            spine_hops[source_leaf == destination_leaf] = -1
            return np.column_stack([sources, spine_hops, num_devices + destinations])

        return Wires(names, np.full(len(names), self.latency_s), bandwidth, route)


@dataclass(frozen=True)
class Rails(Network):
    """Hosts with several accelerators that are all connected inside, each with a NIC on a rail of its own.

    An accelerator reaches the accelerators of the same index on other hosts over its NIC. To reach another index, it
    first passes the data to the accelerator of that index on its own host (NCCL's PXN).

    Args:
        devices_per_host: the number of accelerators of a host.
        inside_latency_s: the latency between two accelerators of a host.
        inside_bandwidth_bytes_per_s: the bandwidth of an accelerator into and out of its host's fabric, each.
        latency_s: the latency from NIC to NIC.
        bandwidth_bytes_per_s: the bandwidth of a NIC in each direction.
    """

    devices_per_host: Count
    inside_latency_s: NonNegative
    inside_bandwidth_bytes_per_s: Positive
    latency_s: NonNegative
    bandwidth_bytes_per_s: Positive

    @override
    def hosts(self, num_devices: int) -> np.ndarray:
        return np.arange(num_devices) // self.devices_per_host

    def wires(self, num_devices: int) -> Wires:
        """Return `device<i>.out` and `device<i>.in` inside hosts, `card<i>.up` and `card<i>.down` between them."""
        slots = ceil(num_devices / self.devices_per_host) * self.devices_per_host  # the devices of whole hosts
        names = name_ports("device", slots, ("out", "in")) + name_ports("card", slots)
        latency_s = np.repeat([self.inside_latency_s, 0.0, self.latency_s, 0.0], slots)
        inside, outside = self.inside_bandwidth_bytes_per_s, self.bandwidth_bytes_per_s
        bandwidth = np.repeat([inside, inside, outside, outside], slots)

        def route(sources: np.ndarray, destinations: np.ndarray) -> np.ndarray:
            per_host = self.devices_per_host
            source_host, destination_host = sources // per_host, destinations // per_host
            relay = source_host * per_host + destinations % per_host  # on the source's host and the destination's rail
            inside_hops = np.stack([sources, slots + relay], 1)  # out of the source, into the relay
            inside_hops[relay == sources] = -1
            card_hops = np.stack([2 * slots + relay, 3 * slots + destinations], 1)  # the relay's NIC, the destination's
            card_hops[source_host == destination_host] = -1
            return np.column_stack([inside_hops, card_hops])

        return Wires(names, latency_s, bandwidth, route)


@dataclass(frozen=True)
class Sites(GroupedNetwork):
    """Sites that are each a cluster of `Rails`, around a core that is never the bottleneck.

    Workers fill hosts, and hosts fill sites, in order. Servers fill further hosts.

    Args:
        devices_per_host, inside_latency_s, inside_bandwidth_bytes_per_s, latency_s, bandwidth_bytes_per_s: see `Rails`.
        hosts_per_site: the number of hosts of a site.
        site_latency_s: the latency from one site to another, one way.
        site_bandwidth_bytes_per_s: the bandwidth of a site's link in each direction, which all its devices share.
        server_site: the site of the servers' hosts; None for a site of their own.
    """

    devices_per_host: Count
    inside_latency_s: NonNegative
    inside_bandwidth_bytes_per_s: Positive
    latency_s: NonNegative
    bandwidth_bytes_per_s: Positive
    hosts_per_site: Count
    site_latency_s: NonNegative
    site_bandwidth_bytes_per_s: Positive
    server_site: Group | None = optional(None)

    @override
    def hosts(self, num_devices: int) -> np.ndarray:
        return self._find_slots(num_devices) // self.devices_per_host

    @override
    def sites(self, num_devices: int) -> np.ndarray:
        return self._group_servers(self.hosts(num_devices) // self.hosts_per_site, self.server_site)

    @property
    @override
    def site_window_bytes(self) -> float:
        return 2 * self.site_latency_s * self.site_bandwidth_bytes_per_s

    def wires(self, num_devices: int) -> Wires:
        """Return the links of `Rails`, and `site<i>.up` and `site<i>.down`."""
        inside = self.inside_latency_s, self.inside_bandwidth_bytes_per_s
        # Only the links of these rails are used, so `background` and `changes` are left empty.
        rails = Rails({}, {}, self.devices_per_host, *inside, self.latency_s, self.bandwidth_bytes_per_s)
        slots = self._find_slots(num_devices)
        local = rails.wires(int(slots[-1]) + 1)
        sites = self.sites(num_devices)
        first_site_link = len(local.names)
        num_sites = int(sites.max()) + 1
        names = local.names + name_ports("site", num_sites)
        latency_s = np.append(local.latency_s, np.repeat([self.site_latency_s, 0.0], num_sites))
        bandwidth = np.append(local.bandwidth_bytes_per_s, np.full(2 * num_sites, self.site_bandwidth_bytes_per_s))

        def route(sources: np.ndarray, destinations: np.ndarray) -> np.ndarray:
            between = np.stack([first_site_link + sites[sources], first_site_link + num_sites + sites[destinations]], 1)
            between[sites[sources] == sites[destinations]] = -1
            hops = local.route(slots[sources], slots[destinations])  # the last hop is the destination's NIC
            return np.column_stack([hops[:, :-1], between, hops[:, -1]])

        return Wires(names, latency_s, bandwidth, route)

    def _find_slots(self, num_devices: int) -> np.ndarray:
        """Return each device's place in the hosts. Servers skip the free places of the last worker's host."""
        slots = np.arange(num_devices)
        if self.first_server is not None:
            free_slots = -self.first_server % self.devices_per_host  # up to the next multiple of `devices_per_host`
            slots[self.first_server :] += free_slots
        return slots


@dataclass(frozen=True)
class Star(GroupedNetwork):
    """Sites around one core that is never the bottleneck; workers are assigned to the sites in turn.

    Args:
        up_bytes_per_s, down_bytes_per_s: the bandwidth of each site to the core and from it.
        latencies_s: the latency from each site to the core, one way.
        latency_s: the latency from a host to its site's switch, one way.
        bandwidth_bytes_per_s: the bandwidth of a host in each direction.
        server_site: the site of all servers.
    """

    latency_meaning: ClassVar[str] = _ONE_CABLE

    up_bytes_per_s: list[Positive]
    down_bytes_per_s: list[Positive]
    latencies_s: list[NonNegative]
    latency_s: NonNegative
    bandwidth_bytes_per_s: Positive
    server_site: Group = optional(0)

    def __post_init__(self) -> None:
        super().__post_init__()
        sites = len(self.up_bytes_per_s)
        require(sites > 0, "hardware.network.up_bytes_per_s", "must have a number for every site", self.up_bytes_per_s)
        for name in ("down_bytes_per_s", "latencies_s"):
            rule = f"must have a number for every site, as up_bytes_per_s has {sites}"
            require(len(getattr(self, name)) == sites, f"hardware.network.{name}", rule, getattr(self, name))
        rule = f"must be one of the sites, from 0 to {sites - 1}"
        require(self.server_site < sites, "hardware.network.server_site", rule, self.server_site)

    @override
    def hosts(self, num_devices: int) -> np.ndarray:
        return np.arange(num_devices)

    def wires(self, num_devices: int) -> Wires:
        """Return the links `host<i>.up`, `host<i>.down`, `site<i>.up` and `site<i>.down`."""
        sites = len(self.up_bytes_per_s)
        site_of = self._group_servers(np.arange(num_devices) % sites, self.server_site)
        names = name_ports("host", num_devices) + name_ports("site", sites)
        latency_s = np.concatenate([np.full(2 * num_devices, self.latency_s), self.latencies_s, self.latencies_s])
        hosts = np.full(2 * num_devices, self.bandwidth_bytes_per_s)
        bandwidth = np.concatenate([hosts, self.up_bytes_per_s, self.down_bytes_per_s])

        def route(sources: np.ndarray, destinations: np.ndarray) -> np.ndarray:
            source_site, destination_site = site_of[sources], site_of[destinations]
            core_hops = 2 * num_devices + np.stack([source_site, sites + destination_site], 1)  # up, then down
            core_hops[source_site == destination_site] = -1
            return np.column_stack([sources, core_hops, num_devices + destinations])

        return Wires(names, latency_s, bandwidth, route)


@dataclass(frozen=True)
class Edges(Network):
    """Any graph. The nodes `host0`, `host1`, ... are hosts, all others switches. Routes are the shortest by latency.

    Args:
        devices_per_host: the number of workers on each host, which share its links.
        inside_latency_s: the latency between two workers of a host.
        inside_bandwidth_bytes_per_s: the bandwidth between the workers of a host.
        inside_per_device: whether each worker has that bandwidth in each direction, as in `Rails`; else all share it.
        edges: lists [one end, other end, latency in s, bytes/s in each direction]; a link is named `one-other`.
    """

    devices_per_host: Count
    inside_latency_s: NonNegative
    inside_bandwidth_bytes_per_s: Positive
    edges: list[Any]
    inside_per_device: bool = optional(False)

    def __post_init__(self) -> None:
        super().__post_init__()
        for edge in self.edges:
            rule = "must be lists [one end, other end, latency in s >= 0, bytes/s > 0]"
            require(is_edge(edge), "hardware.network.edges", rule, edge)
            twins = [other for other in self.edges if set(other[:2]) == set(edge[:2])]
            require(len(twins) == 1, "hardware.network.edges", "must name each pair of ends once", twins)
        names = Counter[str]()  # the edges [a-b, c] and [a, b-c] would both give a link the name a-b-c
        for a, b, *_ in self.edges:
            names.update([f"{a}-{b}", f"{b}-{a}"])
        name, times = max(names.items(), key=itemgetter(1), default=("", 1))
        rule = "must have ends that give each link, named one-other, a name of its own"
        require(times == 1, "hardware.network.edges", rule, name)

    @property
    @override
    def unusual_meanings(self) -> dict[str, str]:
        if self.inside_per_device or self.devices_per_host == 1:
            return {}
        shared = f"is shared by the {self.devices_per_host} workers of a host; in sim_dgx each has its own"
        return {"inside_bandwidth_bytes_per_s": f"{shared}, as with ++hardware.network.inside_per_device=true"}

    @override
    def hosts(self, num_devices: int) -> np.ndarray:
        return np.arange(num_devices) // self.devices_per_host

    def wires(self, num_devices: int) -> Wires:
        """Return the links `<a>-<b>` and `<b>-<a>` for every edge, and the links inside hosts.

        These are `device<i>.out` and `device<i>.in`, or one `host<i>` that the workers of a host share.
        """
        num_hosts = ceil(num_devices / self.devices_per_host)
        directed = [(a, b, *cost) for a, b, *cost in self.edges] + [(b, a, *cost) for a, b, *cost in self.edges]
        inside_s = {f"host{host}": self.inside_latency_s for host in range(num_hosts)}  # latency by link inside a host
        if self.inside_per_device:
            inside_s = {f"device{i}.out": self.inside_latency_s for i in range(num_devices)}
            inside_s |= {f"device{i}.in": 0.0 for i in range(num_devices)}
        names = list(inside_s) + [f"{a}-{b}" for a, b, _, _ in directed]
        latency_s = list(inside_s.values()) + [edge_s for _, _, edge_s, _ in directed]
        bandwidth = [self.inside_bandwidth_bytes_per_s] * len(inside_s) + [rate for _, _, _, rate in directed]
        link_of_ends = {(a, b): link for link, (a, b, _, _) in enumerate(directed, start=len(inside_s))}
        paths = {f"host{host}": find_shortest_paths(f"host{host}", directed) for host in range(num_hosts)}

        def find_links(source: int, destination: int) -> list[int]:
            a, b = (f"host{device // self.devices_per_host}" for device in (source, destination))
            if a == b:
                device_links = [source, num_devices + destination]
                return device_links if self.inside_per_device else [source // self.devices_per_host]
            if b not in paths[a]:
                problem = f"hardware.network.edges must connect all hosts, got no route from {a} to {b}"
                ranks = f"{num_devices} ranks, workers and servers, {self.devices_per_host} on each host"
                raise UserError(f"{problem} for {ranks}: add edges, or take fewer hardware.num_workers")
            return [link_of_ends[ends] for ends in pairwise(paths[a][b])]

        def route(sources: np.ndarray, destinations: np.ndarray) -> np.ndarray:
            rows = [find_links(*pair) for pair in zip(sources.tolist(), destinations.tolist(), strict=True)]
            table = np.full((len(rows), max(map(len, rows), default=0)), -1)
            for row, hops in zip(table, rows, strict=True):
                row[: len(hops)] = hops
            return table

        return Wires(names, np.array(latency_s), np.array(bandwidth), route)
