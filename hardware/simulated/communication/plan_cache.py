"""Makes the plan of each distinct exchange once, since programs repeat their exchanges."""

from collections.abc import Hashable

import numpy as np

from hardware.simulated.network.base import Network
from hardware.simulated.network.measured import MeasuredPlans
from hardware.simulated.network.plans import Plan
from hardware.simulated.network.protocol import Protocol

_KEPT_BYTES = 32 * 2**20  # the size limit of the cache of plans
Targets = tuple[int, ...]  # for each rank of an all-to-all, the one rank that gets its whole payload


class PlanCache:
    """The plans of one run's collectives and messages."""

    def __init__(self, network: Network, num_ranks: int) -> None:
        self._hosts = network.hosts(num_ranks)
        self._sites = network.sites(num_ranks)
        self._window_bytes = network.site_window_bytes
        self.measured = MeasuredPlans(network, num_ranks)  # adjusts plans to a protocol's measured `timings`
        self._plans: dict[Hashable, Plan] = {}
        self._plans_bytes = 0

    def get(
        self,
        protocol: Protocol,
        kind: str,
        payload_bytes: float,
        root: int,
        parts: np.ndarray | Targets | None,
        devices: np.ndarray,
    ) -> Plan:
        """Return the plan of an exchange between these devices; see `Protocol.plan`."""
        pattern = parts.tobytes() if isinstance(parts, np.ndarray) else parts
        key = protocol.library, kind, payload_bytes, root, pattern, devices.tobytes()
        plan = self._plans.get(key)
        if plan is None:
            if self._plans_bytes > _KEPT_BYTES:
                self._plans.clear()
                self._plans_bytes = 0
            hosts = self._hosts[devices]
            sites = self._sites[devices]
            if isinstance(parts, tuple):  # turn `Targets` into the bytes that each rank sends to each other one
                parts = payload_bytes * np.eye(len(parts))[list(parts)]
            if parts is None and np.ptp(sites):  # the range of the sites' numbers is 0 if all ranks share a site
                plan = protocol.plan_across(kind, hosts, sites, payload_bytes, root, self._window_bytes)
            else:
                plan = protocol.plan(kind, hosts, payload_bytes, root, parts)
            timings = getattr(protocol, "timings", ())
            if timings and not np.ptp(sites):
                measured_kind = kind if parts is None else "unequal"  # nccl-tests sends equal parts
                plan = self.measured.retime_plan(timings, plan, measured_kind, payload_bytes, devices)
            self._plans[key] = plan
            self._plans_bytes += plan.nbytes
        return plan
