"""A network in which servers sit on the workers' hosts or on hosts of their own, for `algorithm.servers_on`."""

from dataclasses import dataclass

import numpy as np
from typing_extensions import override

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
        if self.have_own_hosts:
            per_host = getattr(self.network, "devices_per_host", 1)
            num_worker_hosts = (self.servers.start + per_host - 1) // per_host
            further_hosts = num_worker_hosts + np.arange(num_ranks - self.servers.start)
            return np.append(np.arange(self.servers.start), per_host * further_hosts)
        hosts = self.network.hosts(self.servers.start)
        workers_by_host = [np.flatnonzero(hosts == host) for host in np.unique(hosts)[: len(self.servers)]]
        server_devices = []
        for number in range(len(self.servers)):
            turn, host = divmod(number, len(workers_by_host))
            workers = workers_by_host[host]
            server_devices.append(workers[turn % len(workers)])
        return np.insert(np.arange(num_ranks - len(self.servers)), self.servers.start, server_devices)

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
            loopback = np.maximum(link_out[sources], link_in[destinations])  # -1 unless one of the ends is a server
            loopback[hosts[sources] != hosts[destinations]] = -1
            hops = outer.route(devices[sources], devices[destinations])
            return np.column_stack([loopback, np.where(loopback[:, None] < 0, hops, -1)])  # the loopback, or the hops

        names = name_ports("server", count, ("out", "in"))
        bytes_per_s = LOOPBACK_BYTES_PER_S
        remote_devices = devices[hosts != hosts[0]]
        if len(remote_devices):  # a host reaches itself no more slowly than it reaches the next one
            (links,) = outer.route(devices[:1], remote_devices[:1])
            bytes_per_s = max(bytes_per_s, outer.bandwidth_bytes_per_s[links[links >= 0]].min())
        latency_s = np.append(outer.latency_s, np.full(2 * count, LOOPBACK_LATENCY_S))
        bandwidth = np.append(outer.bandwidth_bytes_per_s, np.full(2 * count, bytes_per_s))
        return Wires(outer.names + names, latency_s, bandwidth, route)
