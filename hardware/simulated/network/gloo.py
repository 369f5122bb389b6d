"""The model of gloo: the plans that it chooses, its notices between ranks, and the time that it takes from cores."""

from dataclasses import dataclass, field, replace
from typing import ClassVar, Self, override

import numpy as np

from hardware.real.transport.choice import Transport
from hardware.simulated.network import plans
from hardware.simulated.network.plans import Plan
from hardware.simulated.network.protocol import COMMON_CHOICES, Protocol
from harness.rules import Count, Fraction, NonNegative, Positive, UpToOne, optional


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
    CHOICES: ClassVar[dict[str, str]] = COMMON_CHOICES | {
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
