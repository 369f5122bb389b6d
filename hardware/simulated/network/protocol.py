"""The interface of a communication library: the plan that it chooses for a collective, and the costs that it adds."""

from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import ClassVar, Self

import numpy as np

from hardware.simulated.network import plans
from hardware.simulated.network.algorithms import ALGORITHMS, PlanRequest
from hardware.simulated.network.plans import Plan
from harness.errors import require
from harness.rules import Component, Count, Positive

COMMON_CHOICES = {  # the algorithms that all libraries choose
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
