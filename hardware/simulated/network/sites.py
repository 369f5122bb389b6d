"""Sites of GPU hosts that are far apart, each behind one slow link."""

from dataclasses import dataclass

import numpy as np
from typing_extensions import override

from hardware.simulated.network.base import Network, Wires
from hardware.simulated.network.topologies import Rails
from harness.rules import Count, NonNegative, Positive


@dataclass(frozen=True)
class Sites(Network):
    """Sites that are each a cluster of `Rails`, around a core that is never the bottleneck.

    Ranks fill hosts, and hosts fill sites, in order. Servers are the ranks after the workers, so after full sites they
    form a site of their own.

    Args:
        devices_per_host, inside_latency_s, inside_bandwidth_bytes_per_s, latency_s, bandwidth_bytes_per_s: see `Rails`.
        hosts_per_site: the number of hosts of a site.
        site_latency_s: the latency from one site to another, one way.
        site_bandwidth_bytes_per_s: the bandwidth of a site's link in each direction, which all its devices share.
    """

    devices_per_host: Count
    inside_latency_s: NonNegative
    inside_bandwidth_bytes_per_s: Positive
    latency_s: NonNegative
    bandwidth_bytes_per_s: Positive
    hosts_per_site: Count
    site_latency_s: NonNegative
    site_bandwidth_bytes_per_s: Positive

    @override
    def hosts(self, num_devices: int) -> np.ndarray:
        return np.arange(num_devices) // self.devices_per_host

    @override
    def sites(self, num_devices: int) -> np.ndarray:
        return self.hosts(num_devices) // self.hosts_per_site

    @property
    @override
    def site_window_bytes(self) -> float:
        return 2 * self.site_latency_s * self.site_bandwidth_bytes_per_s

    def wires(self, num_devices: int) -> Wires:
        """Return the links of `Rails`, and `site<i>.up` and `site<i>.down`."""
        inside = self.inside_latency_s, self.inside_bandwidth_bytes_per_s
        rails = Rails({}, {}, self.devices_per_host, *inside, self.latency_s, self.bandwidth_bytes_per_s)
        local, sites = rails.wires(num_devices), self.sites(num_devices)
        first, num_sites = len(local.names), int(sites[-1]) + 1
        names = local.names + [f"site{site}.{port}" for port in ("up", "down") for site in range(num_sites)]
        latency_s = np.append(local.latency_s, np.repeat([self.site_latency_s, 0.0], num_sites))
        bandwidth = np.append(local.bandwidth_bytes_per_s, np.full(2 * num_sites, self.site_bandwidth_bytes_per_s))

        def route(sources: np.ndarray, destinations: np.ndarray) -> np.ndarray:
            between = np.stack([first + sites[sources], first + num_sites + sites[destinations]], 1)
            between[sites[sources] == sites[destinations]] = -1
            hops = local.route(sources, destinations)  # the last one is the destination's NIC
            return np.column_stack([hops[:, :-1], between, hops[:, -1]])

        return Wires(names, latency_s, bandwidth, route)
