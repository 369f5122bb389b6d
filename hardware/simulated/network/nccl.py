"""The model of NCCL: the plan and the wire protocol that it chooses for a collective, and the costs that it adds."""

from dataclasses import dataclass, replace
from math import log2
from typing import ClassVar, override

import numpy as np

from hardware.simulated.network import hierarchy, plans
from hardware.simulated.network.measured import Timings
from hardware.simulated.network.plans import Plan
from hardware.simulated.network.protocol import COMMON_CHOICES, Protocol
from harness.errors import UserError
from harness.rules import BelowOne, Fraction, NonNegative, Positive, UpToOne, optional


@dataclass(frozen=True)
class Nccl(Protocol):
    """NCCL, the library for GPUs: trees for small all-reduces, rings in slices for all else, over every rail of a host.

    NCCL's tree between hosts, whose levels overlap, is not modelled: an all-reduce of medium size takes place in two
    levels, inside hosts and between them, one after the other.

    Every transfer uses one of three wire protocols, by size: LL sends a flag with every 4 bytes, LL128 one with every
    120, Simple sends none but waits for a fence.

    Inside one host, if the links' rate is known, NCCL takes what it estimates to be the quickest (src/graph/tuning.cc):
    a ring with any wire protocol or, for an all-reduce, the switch between the accelerators (NVLink SHARP).

    Args:
        tree_below_bytes: an all-reduce of fewer bytes goes along the double tree.
        rings_above_bytes: an all-reduce over hosts of several ranks with more bytes for each rank goes around rings,
            one with fewer through the two levels.
        ll_below_bytes: payloads of fewer bytes use LL.
        ll128_below_bytes: payloads of fewer bytes use LL128 if its setup and its steps take less time than Simple's.
        setup_s: seconds before the first step, by wire protocol.
        inside_overhead_s: seconds of every transfer between two ranks of one host, by wire protocol.
        overhead_s: seconds of every transfer between two hosts.
        efficiency: payload over bytes on the wire, by wire protocol.
        inside_bytes_per_s: the rate of an accelerator's links inside its host; None if sizes alone decide.
        switch_efficiency: the fraction of that rate at which the switch between the accelerators can sum; 0 for a
            switch that cannot.
        switch_s: seconds of an all-reduce in the switch beyond the time for its bytes.
        device_share: the fraction of an accelerator that a collective takes from computing while it runs.
        buffer_bytes: the largest send that fits NCCL's buffer, so that later messages do not queue behind it.
        host_latency_s: the latency of a message that NCCL cannot carry, which goes over gloo.
        host_bytes_per_s: the rate at which a rank sends such messages, and also receives them.
        link_efficiency: the fraction of the links' rate that NCCL's kernels reach.
        pair_efficiency: that fraction inside a host for a collective of two ranks, and for an all-to-all, which
            consists of sends between two ranks: NCCL starts fewer channels for them.
        ramp_s: the seconds that a collective inside a host loses until the links run at their rate, but at most as
            long as its payload takes on a link.
        network_ramp_s: the ramp of a collective between hosts, for each doubling of its ranks; an all-reduce, which
            passes its ranks twice, loses twice as much.
        network_ramp_bytes: a smaller payload loses only a proportional fraction of the ramp.
        timings: the collectives of `measured.collectives`, whose times replace the modelled ones (`measured.py`).
    """

    tree_below_bytes: NonNegative
    rings_above_bytes: NonNegative
    ll_below_bytes: NonNegative
    ll128_below_bytes: NonNegative
    setup_s: dict[str, NonNegative]
    inside_overhead_s: dict[str, NonNegative]
    overhead_s: dict[str, NonNegative]
    efficiency: dict[str, Fraction]
    inside_bytes_per_s: Positive | None = None
    switch_efficiency: UpToOne = 0.0
    switch_s: NonNegative = 2.5e-5
    device_share: BelowOne = 0.0
    buffer_bytes: NonNegative = 524288
    host_latency_s: NonNegative = 1e-5
    host_bytes_per_s: Positive = 2.5e9
    link_efficiency: Fraction = optional(1.0)
    pair_efficiency: Fraction = optional(1.0)
    ramp_s: NonNegative = optional(0.0)
    network_ramp_s: NonNegative = optional(0.0)
    network_ramp_bytes: Positive = optional(1.6e7)
    timings: list[Timings] = optional([])

    library: ClassVar[str] = "nccl"
    notices_deaths: ClassVar[bool] = False  # NCCL's kernels keep waiting until torch's watchdog ends them
    WIRE_PROTOCOLS: ClassVar[tuple[str, ...]] = ("LL", "LL128", "Simple")
    CHOICES: ClassVar[dict[str, str]] = COMMON_CHOICES | {
        "all_gather": "rail_rings",
        "reduce_scatter": "rail_rings",
        "broadcast": "pipelined_ring",
        "reduce": "pipelined_ring",
    }

    def __post_init__(self) -> None:
        super().__post_init__()
        for name in ("setup_s", "inside_overhead_s", "overhead_s", "efficiency"):
            values = getattr(self, name)
            if set(values) != set(self.WIRE_PROTOCOLS):
                rule = f"must have exactly {', '.join(self.WIRE_PROTOCOLS)}"
                raise UserError(f"hardware.protocol.{name} {rule}, got {', '.join(values)}")

    @override
    def plan(self, kind: str, hosts: np.ndarray, payload_bytes: float, root: int, parts: np.ndarray | None) -> Plan:
        plan = super().plan(kind, hosts, payload_bytes, root, parts)
        is_inside = self._is_inside(hosts) and kind != "message"
        is_pairwise = is_inside and (len(hosts) == 2 or kind == "all_to_all")
        kernel_efficiency = self.pair_efficiency if is_pairwise else self.link_efficiency
        plan = replace(plan, efficiency=plan.efficiency * kernel_efficiency)
        if not is_inside:
            return replace(plan, setup_s=plan.setup_s + self._network_ramp_s(kind, hosts, payload_bytes))

        # Inside a host, the switch sums an all-reduce if that is quicker, unless the user has chosen an algorithm.
        if kind == "all_reduce" and kind not in self.algorithms and self.switch_efficiency:
            switched = plans.switched_all_reduce(len(hosts), payload_bytes)
            switched = replace(switched, setup_s=self.switch_s, efficiency=self.switch_efficiency)
            plan = min(plan, switched, key=self._estimate_s)
        assert self.inside_bytes_per_s is not None
        return replace(plan, setup_s=plan.setup_s + min(self.ramp_s, payload_bytes / self.inside_bytes_per_s))

    def plan_across(
        self, kind: str, hosts: np.ndarray, sites: np.ndarray, payload_bytes: float, root: int, window_bytes: float
    ) -> Plan:
        """Return a plan that sends little between sites, with slices that are large enough to keep their links busy."""
        if kind in self.algorithms or kind not in ("all_reduce", "reduce_scatter", "all_gather"):
            tuned = replace(self, segment_bytes=max(self.segment_bytes, window_bytes / self.in_flight))
            return tuned.plan(kind, hosts, payload_bytes, root, None)
        plan = self.priced(hierarchy.across_sites(kind, hosts, sites, payload_bytes), hosts, payload_bytes)
        return replace(plan, efficiency=plan.efficiency * self.link_efficiency)

    def _network_ramp_s(self, kind: str, hosts: np.ndarray, payload_bytes: float) -> float:
        if kind == "message" or (hosts == hosts[0]).all():
            return 0.0
        passes = 2 if kind == "all_reduce" else 1
        share = min(1.0, payload_bytes / self.network_ramp_bytes)
        return passes * share * log2(len(hosts)) * self.network_ramp_s

    def _is_inside(self, hosts: np.ndarray) -> bool:
        """Return whether all ranks are on one host, and the rate of the links inside the host is known."""
        return self.inside_bytes_per_s is not None and len(hosts) > 1 and bool((hosts == hosts[0]).all())

    def _estimate_s(self, plan: Plan) -> float:
        assert self.inside_bytes_per_s is not None
        return plan.estimated_s(self.inside_bytes_per_s)

    @override
    def choice(self, kind: str, hosts: np.ndarray, payload_bytes: float) -> str:
        if kind != "all_reduce":
            return self.CHOICES[kind]
        if self._is_inside(hosts):
            return "rail_rings"
        if payload_bytes < self.tree_below_bytes:
            return "double_tree"
        has_two_levels = 1 < len(set(hosts.tolist())) < len(hosts)  # several hosts, and several ranks on some
        if has_two_levels and payload_bytes / len(hosts) < self.rings_above_bytes:
            return "hierarchical"
        return "rail_rings"

    def priced(self, plan: Plan, hosts: np.ndarray, payload_bytes: float) -> Plan:
        """Choose the wire protocol and add its costs.

        A medium payload in few steps uses Simple if LL128 would not shorten the steps enough.
        """
        if self._is_inside(hosts):
            limits = {"LL": self.ll_below_bytes, "LL128": self.ll128_below_bytes, "Simple": 1.0}
            enabled = [wire for wire in limits if limits[wire]]  # here a limit matters only if it is 0
            return min((self._price_on_wire(wire, plan, hosts) for wire in enabled), key=self._estimate_s)
        if payload_bytes < self.ll_below_bytes:
            return self._price_on_wire("LL", plan, hosts)
        wires = ("LL128", "Simple") if payload_bytes < self.ll128_below_bytes else ("Simple",)
        return min((self._price_on_wire(wire, plan, hosts) for wire in wires), key=lambda candidate: candidate.least_s)

    def _price_on_wire(self, wire: str, plan: Plan, hosts: np.ndarray) -> Plan:
        return replace(
            plan,
            setup_s=self.setup_s[wire],
            overhead_s=self.overhead_s[wire],
            inside_overhead_s=self.inside_overhead_s[wire],
            hosts=hosts,
            efficiency=self.efficiency[wire],
        )
