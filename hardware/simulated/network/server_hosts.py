"""A network in which servers sit on the workers' hosts or on hosts of their own, for `algorithm.servers_on`."""

from dataclasses import dataclass
from typing import override

import numpy as np

from hardware.simulated.network.base import Network, Wires, name_ports

# TCP between two processes of one host; assumed, as in conf/hardware/sim_cpu.yaml.
LOOPBACK_LATENCY_S = 1.0e-5
LOOPBACK_BYTES_PER_S = 2.5e9


@dataclass(frozen=True)
class WithServers(Network):
    """Adds servers to the hosts of another network. Each uses the network card of one device of its host.

    Args:
        network: connects all other ranks.
        servers: the ranks of the servers, which follow those of the workers.
        have_own_hosts: whether each has a further host. Otherwise they go to the workers' hosts in turn.
    """

    network: Network
    servers: range
    have_own_hosts: bool

    def find_devices(self, num_ranks: int) -> np.ndarray:
        """Return the device of `network` whose links each rank uses, shape (num_ranks,)."""
        num_workers = self.servers.start
        if self.have_own_hosts:  # each rank after the workers takes the first device of a further host
            per_host = getattr(self.network, "devices_per_host", 1)
            num_worker_hosts = (num_workers + per_host - 1) // per_host
            further_hosts = num_worker_hosts + np.arange(num_ranks - num_workers)
            return np.append(np.arange(num_workers), per_host * further_hosts)
        hosts = self.network.hosts(num_workers)
        workers_by_host = [np.flatnonzero(hosts == host) for host in np.unique(hosts)[: len(self.servers)]]
        server_devices = []
        for server in range(len(self.servers)):
            earlier_on_host, host = divmod(server, len(workers_by_host))
            workers = workers_by_host[host]
            server_devices.append(workers[earlier_on_host % len(workers)])  # a host's servers take its cards in turn
        other_devices = np.arange(num_ranks - len(self.servers))  # every other rank has a device of its own
        return np.insert(other_devices, num_workers, server_devices)

    @override
    def hosts(self, num_devices: int) -> np.ndarray:
        devices = self.find_devices(num_devices)
        return self.network.hosts(devices.max() + 1)[devices]

    @override
    def sites(self, num_devices: int) -> np.ndarray:
        devices = self.find_devices(num_devices)
        return self.network.sites(devices.max() + 1)[devices]

    @property
    @override
    def site_window_bytes(self) -> float:
        return self.network.site_window_bytes

    def wires(self, num_devices: int) -> Wires:
        """Return the links of `network`, and `server<i>.out` and `server<i>.in` between a server and its own host."""
        count = len(self.servers)
        devices = self.find_devices(num_devices)
        outer = self.network.wires(int(devices.max()) + 1)
        hosts = self.hosts(num_devices)
        link_out = np.full(num_devices, -1)  # each rank's link to its own host; only servers have one
        link_out[self.servers] = len(outer.names) + np.arange(count)
        link_in = np.where(link_out < 0, -1, link_out + count)

        def route(sources: np.ndarray, destinations: np.ndarray) -> np.ndarray:
            # Between a server and a rank of its host, a loopback link replaces the hops. Other transfers get -1 for it.
            loopback = np.maximum(link_out[sources], link_in[destinations])  # of two servers, the receiver's link wins
            loopback[hosts[sources] != hosts[destinations]] = -1
            hops = outer.route(devices[sources], devices[destinations])
            return np.column_stack([loopback, np.where(loopback[:, None] < 0, hops, -1)])  # (transfers, 1 + most hops)

        names = name_ports("server", count, ("out", "in"))
        bytes_per_s = LOOPBACK_BYTES_PER_S
        remote_devices = devices[hosts != hosts[0]]
        if len(remote_devices):  # the loopback is at least as fast as the route from the first host to another one
            route_links = outer.route(devices[:1], remote_devices[:1])[0]
            bytes_per_s = max(bytes_per_s, outer.bandwidth_bytes_per_s[route_links[route_links >= 0]].min())
        latency_s = np.append(outer.latency_s, np.full(2 * count, LOOPBACK_LATENCY_S))
        bandwidth = np.append(outer.bandwidth_bytes_per_s, np.full(2 * count, bytes_per_s))
        return Wires(outer.names + names, latency_s, bandwidth, route)
