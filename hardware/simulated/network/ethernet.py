"""Hosts whose GPUs share one Ethernet card, and NCCL over TCP between them."""

from dataclasses import dataclass
from typing import override

import numpy as np

from hardware.simulated.network.base import Network, Wires, name_ports
from hardware.simulated.network.nccl import Nccl
from harness.rules import Count, NonNegative, Positive


@dataclass(frozen=True)
class SharedCard(Network):
    """Hosts with several accelerators that are all connected inside, and one NIC on a switch that is no bottleneck.

    Without RDMA, a byte takes the time in which the host copies it through TCP, besides its time on the wire. This sum
    describes published all-reduces, which reach a smaller fraction of a faster card.

    Args:
        devices_per_host: the number of accelerators of a host.
        inside_latency_s: the latency between two accelerators of a host.
        inside_bandwidth_bytes_per_s: the bandwidth of an accelerator into and out of its host's fabric, each.
        latency_s: the latency from NIC to NIC.
        bandwidth_bytes_per_s: the nominal bandwidth of a host's NIC in each direction.
        tcp_bytes_per_s: the rate that a host would reach with an infinitely fast NIC; None for RDMA.
    """

    devices_per_host: Count
    inside_latency_s: NonNegative
    inside_bandwidth_bytes_per_s: Positive
    latency_s: NonNegative
    bandwidth_bytes_per_s: Positive
    tcp_bytes_per_s: Positive | None

    @property
    def reached_bytes_per_s(self) -> float:
        """The rate at which all accelerators of a host together send, and also receive."""
        return 1 / (1 / self.bandwidth_bytes_per_s + 1 / (self.tcp_bytes_per_s or np.inf))

    @property
    def device_bytes_per_s(self) -> float:
        """An accelerator's share of that rate while all of them send."""
        return self.reached_bytes_per_s / self.devices_per_host

    @override
    def hosts(self, num_devices: int) -> np.ndarray:
        return np.arange(num_devices) // self.devices_per_host

    def wires(self, num_devices: int) -> Wires:
        """Return `device<i>.out` and `device<i>.in` inside hosts, `host<i>.up` and `host<i>.down` between them."""
        hosts = self.hosts(num_devices)
        num_hosts = int(hosts[-1]) + 1
        names = name_ports("device", num_devices, ("out", "in")) + name_ports("host", num_hosts)
        counts = [num_devices, num_devices, num_hosts, num_hosts]  # the links are numbered: all out, in, up, then down
        latency_s = np.repeat([self.inside_latency_s, 0.0, self.latency_s, 0.0], counts)  # only a first hop has latency
        bandwidth = np.repeat(2 * [self.inside_bandwidth_bytes_per_s] + 2 * [self.reached_bytes_per_s], counts)
        first_in, first_up, first_down = num_devices, 2 * num_devices, 2 * num_devices + num_hosts

        def route(sources: np.ndarray, destinations: np.ndarray) -> np.ndarray:
            inside = np.stack([sources, first_in + destinations], axis=1)  # (transfers, 2 hops)
            between = np.stack([first_up + hosts[sources], first_down + hosts[destinations]], axis=1)
            return np.where((hosts[sources] == hosts[destinations])[:, None], inside, between)

        return Wires(names, latency_s, bandwidth, route)


@dataclass(frozen=True)
class NcclOverTcp(Nccl):
    """NCCL where the network is far slower than the links inside hosts.

    Between two hosts its tree sends the payload of an all-reduce once each way, and a ring nearly twice
    (NVIDIA/nccl-tests, issue 22). With more hosts both send it twice.
    """

    @override
    def choice(self, kind: str, hosts: np.ndarray, payload_bytes: float) -> str:
        if kind == "all_reduce" and len(np.unique(hosts)) == 2 and len(hosts) > 2:  # `hosts` has an entry per rank
            return "hierarchical"  # between two hosts this plan sends as much as NCCL's tree
        return super().choice(kind, hosts, payload_bytes)
