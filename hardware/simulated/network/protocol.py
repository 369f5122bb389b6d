"""The communication libraries: the plan that each chooses for a collective, and the costs that it adds."""

from abc import ABC, abstractmethod
from dataclasses import dataclass, field, replace
from math import log2
from typing import ClassVar, Self, override

import numpy as np

from hardware.real.transport.choice import Transport
from hardware.simulated.network import hierarchy, plans
from hardware.simulated.network.algorithms import ALGORITHMS, PlanRequest
from hardware.simulated.network.measured import Timings
from hardware.simulated.network.plans import Plan
from harness.errors import UserError, require
from harness.rules import BelowOne, Component, Count, Fraction, NonNegative, Positive, UpToOne, optional

_COMMON = {  # the algorithms that all libraries choose
    "broadcast": "tree",
    "gather": "direct",
    "scatter": "direct",
    "all_to_all": "direct",
    "barrier": "dissemination",
    "message": "direct",
}


@dataclass(frozen=True)
class Protocol(Component, ABC):
    """The behaviour of a communication library.

    Args:
        algorithms: algorithms that override the library's own choice, by kind of collective.
        segment_bytes: the largest segment of a step of a pipelined plan.
        segments: the least number of segments of a step of a pipelined plan.
        in_flight: the number of a rank's segments in flight at the same time.

    Attributes:
        library: torch's name of the backend.
        notices_deaths: whether a rank learns that a peer has ended because their connection breaks. Ranks on CPUs do;
            ranks on GPUs never do.
    """

    library: ClassVar[str]
    notices_deaths: ClassVar[bool]

    algorithms: dict[str, str]
    segment_bytes: Positive
    segments: Count
    in_flight: Count

    def __post_init__(self) -> None:
        super().__post_init__()
        for kind, name in self.algorithms.items():
            require(kind in ALGORITHMS, "hardware.protocol.algorithms", f"must name kinds of {list(ALGORITHMS)}", kind)
            rule = f"must be one of {list(ALGORITHMS[kind])}"
            require(name in ALGORITHMS[kind], f"hardware.protocol.algorithms.{kind}", rule, name)

    def plan(self, kind: str, hosts: np.ndarray, payload_bytes: float, root: int, parts: np.ndarray | None) -> Plan:
        """Return the plan of one collective or message.

        Args:
            kind: a key of `ALGORITHMS`.
            hosts, payload_bytes, root: see `PlanRequest`.
            parts: the bytes from rank i to rank j of an all_to_all with unequal parts, shape (ranks, ranks), else None.
        """
        name = self.algorithms.get(kind) or self.choice(kind, hosts, payload_bytes)
        if parts is not None:  # unequal parts are sent from rank to rank, all at once or one by one
            one_by_one = plans.unequal_all_to_all(parts)
            plan = plans.at_once(one_by_one) if name == "direct" else one_by_one
            return self.priced(plan, hosts, float(parts.sum(1).max()))
        request = PlanRequest(hosts, payload_bytes, root, self.segment_bytes, self.segments, self.in_flight)
        return self.priced(ALGORITHMS[kind][name](len(hosts), payload_bytes, request), hosts, payload_bytes)

    def plan_across(
        self, kind: str, hosts: np.ndarray, sites: np.ndarray, payload_bytes: float, root: int, window_bytes: float
    ) -> Plan:
        """Return the plan of a collective whose ranks are on several sites. By default, sites are ignored.

        Args:
            sites: the site of each rank, shape (ranks,).
            window_bytes: the bytes that a link between sites carries in a round trip.
        """
        return self.plan(kind, hosts, payload_bytes, root, None)

    @property
    def starts_slowly(self) -> float | None:
        """The bytes that a new connection sends in its first round trip; None if it has no slow start."""
        return None

    @property
    def collectives_at_once(self) -> int | None:
        """How many collectives of a group a rank runs concurrently; None if the rank's device orders them."""
        return None

    def crowded(self, ranks_per_core: float) -> Self:
        """Return the protocol with its costs for ranks that share a core. By default, the costs do not change."""
        return self

    @abstractmethod
    def choice(self, kind: str, hosts: np.ndarray, payload_bytes: float) -> str:
        """Return the algorithm that the library itself chooses."""

    def message_begins_s(self, sent_s: float, received_s: float, latency_s: float, from_anyone: bool) -> float:
        """Return when the bytes of a message begin to flow. By default, they flow once both sides are posted.

        Args:
            sent_s, received_s: when its send and its receive were posted.
            latency_s: the latency of the route from the receiver to the sender.
            from_anyone: whether the receive names no sender.
        """
        return max(sent_s, received_s)

    def buffers(self, payload_bytes: float) -> bool:
        """Return whether a message of this size is buffered, so that its sender need not wait. By default it is not."""
        return False

    @abstractmethod
    def priced(self, plan: Plan, hosts: np.ndarray, payload_bytes: float) -> Plan:
        """Return the plan with the costs that the library adds."""


@dataclass(frozen=True)
class Gloo(Protocol):
    """Gloo, the library for CPUs.

    Its default all-reduce is a ring in segments of at most 1 MiB, with at least two segments for a rank's part and two
    in flight. Its all-gather is a ring in halves, both in flight. c10d implements its reduce-scatter by an all-reduce.
    Its reduce is the first half of the all-reduce, then a gather (gloo/reduce.cc). In a broadcast every rank sends to
    all its children at once.

    A message is a rendezvous (gloo/transport/tcp/pair.cc): the sender transmits once the receiver's notice has arrived.
    So a message takes two latencies if both sides begin together, and one if its receive was posted long before. If the
    receive accepts any sender, the receiver has to be notified of the send first: the message then takes three
    latencies from its send on.

    Args:
        setup_s: seconds before the first step of every collective.
        own_setup_s: further setup seconds by kind of collective, in groups of several ranks.
        own_byte_s: further setup seconds per byte, for the kinds of collective in which c10d copies the payload.
        overhead_s: seconds of every transfer beyond the links' latency.
        gap_s: the least seconds that a transfer takes to leave, since a core handles each (g of the LogP model).
        efficiency: payload over bytes on the wire.
        envelope_bytes: further bytes on the wire for every transfer: gloo's header and its two notices, each in a frame
            of its own, and TCP's acknowledgments of them. They matter for the small segments of a ring on a slow link.
        rendezvous: whether senders wait for a notice; otherwise, messages leave at once.
        threads: how many collectives of a group a rank carries out at the same time; others queue.
        window_bytes: the most that a TCP connection moves in a round trip.
        first_window_bytes: the window of a connection's first round trip, which then doubles every round trip
            (`slow_start.py`); None if connections begin with large windows.
        buffer_bytes: the largest message that the kernel takes from its sender at once.
        call_s: seconds in which a rank's core begins a collective, a send or a receive.
        after_computing_s: seconds that an exchange costs a rank whose computing has evicted the library from the
            caches.
        skew: the fraction of its compute time since its last collective for which a rank waits at the next one, because
            cores of the same kind are not equally fast at every moment.
        core_share: the fraction of an operation's time for which its ranks' cores cannot compute.
        message_share: that fraction for point-to-point messages; None for `core_share`.
        slice_s: seconds for which a computing rank keeps its core after its background activity began to wait for a
            message, unless the rank takes a batch earlier. With 0, background activities have cores of their own.
        transport: shared_memory for the algorithms of `hardware/real/transport/`. The collectives that it leaves to
            gloo all get the further setup seconds of a reduce.
    """

    setup_s: NonNegative
    overhead_s: NonNegative
    efficiency: Fraction
    rendezvous: bool = True
    threads: Count = 2
    window_bytes: Positive = np.inf
    first_window_bytes: Positive | None = None
    buffer_bytes: NonNegative = 0.0
    after_computing_s: NonNegative = 0.0
    core_share: UpToOne = 0.0
    slice_s: NonNegative = 0.0
    message_share: UpToOne | None = None
    own_setup_s: dict[str, NonNegative] = field(default_factory=dict)
    own_byte_s: dict[str, NonNegative] = field(default_factory=dict)
    call_s: NonNegative = 0.0
    skew: NonNegative = 0.0
    gap_s: NonNegative = 0.0
    transport: Transport = optional("gloo")
    envelope_bytes: NonNegative = optional(0.0)

    library: ClassVar[str] = "gloo"
    notices_deaths: ClassVar[bool] = True  # gloo uses TCP connections, which the kernel closes when a process ends
    CHOICES: ClassVar[dict[str, str]] = _COMMON | {
        "all_reduce": "pipelined_ring",
        "all_gather": "halved_ring",
        "reduce_scatter": "all_reduce",
        "broadcast": "tree_at_once",
        "reduce": "segmented_ring",
    }
    IN_SHARED_MEMORY: ClassVar[tuple[str, ...]] = ("all_reduce", "all_gather", "reduce_scatter", "barrier")
    LEFT_TO_GLOO: ClassVar[tuple[str, ...]] = ("reduce", "gather", "scatter", "all_to_all")

    @property
    @override
    def starts_slowly(self) -> float | None:
        return self.first_window_bytes

    @property
    @override
    def collectives_at_once(self) -> int | None:
        return self.threads if self.transport == "gloo" else 1

    @override
    def crowded(self, ranks_per_core: float) -> Self:
        return replace(self, gap_s=ranks_per_core * self.gap_s) if self.gap_s else self

    @override
    def choice(self, kind: str, hosts: np.ndarray, payload_bytes: float) -> str:
        return "direct" if self.transport != "gloo" and kind in self.IN_SHARED_MEMORY else self.CHOICES[kind]

    @override
    def plan(self, kind: str, hosts: np.ndarray, payload_bytes: float, root: int, parts: np.ndarray | None) -> Plan:
        plan = super().plan(kind, hosts, payload_bytes, root, parts)

        # Add the notices with which receivers tell their senders that they are ready.
        sends_notices = self.rendezvous and self.transport == "gloo"
        if sends_notices and kind == "broadcast":  # all ranks post their receives when the broadcast begins
            plan = self.priced(plans.notified(plan), hosts, payload_bytes)
        elif sends_notices and kind != "message":  # `message_begins_s` accounts for the notice of a message
            plan = replace(plan, trips=2)

        # Add the further setup time of this kind of collective.
        priced_as = "reduce" if self.transport != "gloo" and kind in self.LEFT_TO_GLOO else kind
        extra_setup_s = self.own_setup_s.get(priced_as, 0.0) + self.own_byte_s.get(priced_as, 0.0) * payload_bytes
        return replace(plan, setup_s=plan.setup_s + extra_setup_s) if extra_setup_s and len(hosts) > 1 else plan

    @override
    def priced(self, plan: Plan, hosts: np.ndarray, payload_bytes: float) -> Plan:
        costs = {name: getattr(self, name) for name in ("setup_s", "overhead_s", "gap_s", "window_bytes")}
        return replace(plan, efficiency=self._find_efficiency(plan), **costs)

    def _find_efficiency(self, plan: Plan) -> float:
        """Return a plan's payload as a fraction of its bytes on the wire, including the envelopes."""
        if not self.envelope_bytes:
            return self.efficiency
        payload_bytes = 0.0
        num_transfers = 0
        for step, times in plan.rounds:
            payload_bytes += times * float(step.payload_bytes.sum())
            num_transfers += times * int(np.count_nonzero(step.payload_bytes))
        if not num_transfers:
            return self.efficiency
        return payload_bytes / (payload_bytes / self.efficiency + num_transfers * self.envelope_bytes)

    @override
    def message_begins_s(self, sent_s: float, received_s: float, latency_s: float, from_anyone: bool) -> float:
        notice_s = latency_s + self.overhead_s if self.rendezvous and self.transport == "gloo" else 0.0
        if from_anyone:  # the receiver must first learn of the send, and then notifies the sender
            return max(received_s, sent_s + notice_s) + notice_s
        return max(sent_s, received_s + notice_s)

    @override
    def buffers(self, payload_bytes: float) -> bool:
        return payload_bytes <= self.buffer_bytes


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
    CHOICES: ClassVar[dict[str, str]] = _COMMON | {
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
