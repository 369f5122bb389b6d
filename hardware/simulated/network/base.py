"""The interface of network topologies, and the links that a topology consists of."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass, replace
from difflib import get_close_matches
from typing import ClassVar, override

import numpy as np

from harness.errors import UserError, require
from harness.rules import Component, Count, NonNegative, optional

Route = Callable[[np.ndarray, np.ndarray], np.ndarray]


@dataclass(frozen=True, eq=False)
class Wires:
    """Directed links, and the routes over them.

    Args:
        names: the links' names.
        latency_s: the latency of each link, shape (links,).
        bandwidth_bytes_per_s: the bandwidth of each link, shape (links,).
        route: a function from devices `sources` to devices `destinations`, both of shape (transfers,), that returns the
            links of each route in order, shape (transfers, most hops), padded with -1.
    """

    names: list[str]
    latency_s: np.ndarray
    bandwidth_bytes_per_s: np.ndarray
    route: Route


def name_ports(kind: str, count: int, ports: tuple[str, str] = ("up", "down")) -> list[str]:
    """Return the link names `<kind><i>.<port>` of `count` nodes: all their first ports, then all their second ports."""
    return [f"{kind}{i}.{port}" for port in ports for i in range(count)]


@dataclass(frozen=True)
class Network(Component, ABC):
    """Describes how devices are connected. Every worker has one device.

    Args:
        background: the constant rate of other traffic in bytes/s, by link.
        changes: factors of a link's bandwidth by the virtual time in seconds from which each applies, by link; 0 breaks
            the link.
    """

    latency_meaning: ClassVar[str] = ""  # the meaning of `latency_s`, if it is not the latency of a route

    background: dict[str, float]
    changes: dict[str, dict[NonNegative, NonNegative]]

    @abstractmethod
    def hosts(self, num_devices: int) -> np.ndarray:
        """Return the host of each device, shape (num_devices,)."""

    def sites(self, num_devices: int) -> np.ndarray:
        """Return the site of each device, shape (num_devices,). NCCL sends as little as possible between sites."""
        return np.zeros(num_devices, np.int64)

    def place_servers(self, first_server: int) -> Network:
        """Return this network with the devices from `first_server` on at the place that it states for servers."""
        return self

    @property
    def site_window_bytes(self) -> float:
        """The bytes that a link between sites carries in a round trip."""
        return 0.0

    @property
    def unusual_meanings(self) -> dict[str, str]:
        """The settings whose meaning differs from other topologies, each with a phrase that explains the meaning."""
        usual_meaning = "in sim_ethernet and sim_dgx it is the latency of a whole route"
        return {"latency_s": f"{self.latency_meaning}; {usual_meaning}"} if self.latency_meaning else {}

    @abstractmethod
    def wires(self, num_devices: int) -> Wires:
        """Return the links between `num_devices` devices.

        Raises:
            UserError: if the network has no room for this many devices.
        """

    @property
    def breaks(self) -> bool:
        """Whether `changes` breaks any link at any time."""
        return any(0 in factors.values() for factors in self.changes.values())

    def check(self, num_devices: int) -> None:
        """Refuse a network that cannot connect this many devices.

        Raises:
            UserError: if there is no route between two devices, if `background` or `changes` names a link that does not
                exist, or if the background traffic exceeds a link's bandwidth.
        """
        wires = self.wires(num_devices)
        # Links go both ways, so checking the routes from one device to all others is enough.
        wires.route(np.zeros(num_devices, np.int64), np.arange(num_devices))
        bandwidth = dict(zip(wires.names, wires.bandwidth_bytes_per_s.tolist(), strict=True))
        for field, links in (("background", self.background), ("changes", self.changes)):
            for link in links:
                if link not in bandwidth:
                    near = get_close_matches(link, wires.names, 3, 0.0)
                    raise UserError(f"hardware.network.{field} must name links, such as {', '.join(near)}, got {link}")
        for link, taken in self.background.items():
            rule = f"must be in [0, {bandwidth[link]:g}), the link's bandwidth"
            require(0 <= taken < bandwidth[link], f"hardware.network.background.{link}", rule, taken)
            for factor in self.changes.get(link, {}).values():
                rule = f"must leave more than the background traffic, {taken:g} bytes/s, or be 0 for a break"
                fits = factor == 0 or factor * bandwidth[link] > taken
                require(fits, f"hardware.network.changes.{link}", rule, factor)


@dataclass(frozen=True, kw_only=True)
class GroupedNetwork(Network, ABC):
    """A network of sites or racks, in which the servers' group does not depend on the number of workers.

    Args:
        first_server: the first device that is a server, or None if there is none. A run sets it.
    """

    first_server: Count | None = optional(None)

    @override
    def place_servers(self, first_server: int) -> Network:
        return replace(self, first_server=first_server)

    def _group_servers(self, groups: np.ndarray, server_group: int | None) -> np.ndarray:
        """Return each device's group, with the servers in `server_group`, or in a further one if that is None."""
        if self.first_server is None:
            return groups
        further = groups[: self.first_server].max() + 1
        is_worker = np.arange(len(groups)) < self.first_server
        return np.where(is_worker, groups, further if server_group is None else server_group)
