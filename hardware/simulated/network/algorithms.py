"""The plans that communication libraries choose from, by kind of collective and algorithm name.

Two savings of the real libraries are not modelled. Gloo leaves out the empty segments of tensors with only a few
elements for each rank. NCCL's tree between hosts overlaps its levels, which a medium all-reduce here runs in turn.
"""

from collections.abc import Callable
from dataclasses import dataclass

import numpy as np

from hardware.simulated.network import chains, hierarchy, plans, rails, trees
from hardware.simulated.network.plans import Plan

ROUND_BYTES = 128 << 10  # reading this much takes as long as a further round; as in the real `transport/collectives.py`


@dataclass(frozen=True)
class PlanRequest:
    """The arguments from which the plan of a collective is made.

    Args:
        hosts: the host of each rank of the group, shape (ranks,); for a message, those of its two ends.
        payload_bytes: the size of the full payload: of the tensor that all ranks have in the end (all_gather,
            all_reduce, broadcast) or in the beginning (reduce_scatter, reduce), of all parts together at the root
            (gather, scatter), of what one rank holds (all_to_all), of the message.
        root: the rank of the group that sends or receives the full payload, if there is one.
        segment_bytes: the largest segment of a pipelined step.
        segments: the least number of segments of a pipelined step.
        in_flight: the number of segments in flight at the same time.
    """

    hosts: np.ndarray
    payload_bytes: float
    root: int
    segment_bytes: float
    segments: int
    in_flight: int

    def pipelined(self, ring: Plan) -> Plan:
        """Return the plan `ring`, with each step cut into pipelined segments."""
        segments = self.segments_of(self.payload_bytes / len(self.hosts) / ring.rings)
        return plans.pipelined(ring, segments, min(self.in_flight, segments))

    def on_rails(self, ring: Plan) -> Plan:
        """Return the plan `ring` spread over one ring per rank of a host, and cut into segments."""
        return self.pipelined(rails.on_rails(ring, self.hosts))

    def along(self, make: Callable[[np.ndarray, float, int, int, int], Plan]) -> Plan:
        """Return the plan of `make`, which is `chains.broadcast` or `chains.reduce`. Its rings share the payload."""
        segments = self.segments_of(self.payload_bytes / len(rails.rings(self.hosts)))
        return make(self.hosts, self.payload_bytes, self.root, segments, self.in_flight)

    def segments_of(self, payload_bytes: float) -> int:
        """Return the number of segments into which a payload is cut."""
        return max(self.segments, int(np.ceil(payload_bytes / self.segment_bytes)))


def _plan_direct_all_reduce(ranks: int, payload_bytes: float) -> Plan:
    """Let every rank read all others' tensors if that is little, else reduce one part and then gather the parts."""
    if (ranks - 2) * payload_bytes <= ROUND_BYTES:  # as the real `takes_one_round`, without its limit of one slot
        return plans.direct_all_gather(ranks, ranks * payload_bytes)  # each rank's part is its whole tensor
    exchange_parts = plans.direct_all_gather(ranks, payload_bytes)
    return plans.one_by_one(ranks, exchange_parts, exchange_parts)  # once to reduce them, and once to gather them


Maker = Callable[[int, float, PlanRequest], Plan]  # takes the number of ranks p, the payload's bytes n, and the request

ALGORITHMS: dict[str, dict[str, Maker]] = {
    "all_reduce": {
        "ring": lambda p, n, request: plans.ring_all_reduce(p, n),
        "pipelined_ring": lambda p, n, request: request.pipelined(plans.ring_all_reduce(p, n)),
        "rail_rings": lambda p, n, request: request.on_rails(plans.ring_all_reduce(p, n)),
        "recursive_doubling": lambda p, n, request: trees.recursive_doubling(p, n),
        "halving_doubling": lambda p, n, request: trees.halving_doubling(p, n),
        "tree": lambda p, n, request: trees.binomial_all_reduce(p, n),
        "direct": lambda p, n, request: _plan_direct_all_reduce(p, n),
        "in_switch": lambda p, n, request: plans.switched_all_reduce(p, n),
        "double_tree": lambda p, n, request: trees.double_tree(p, n, request.segments_of(n / 2)),
        "hierarchical": lambda p, n, request: hierarchy.hierarchical_all_reduce(request.hosts, n),
    },
    "all_gather": {
        "ring": lambda p, n, request: plans.ring_all_gather(p, n),
        "pipelined_ring": lambda p, n, request: request.pipelined(plans.ring_all_gather(p, n)),
        "rail_rings": lambda p, n, request: request.on_rails(plans.ring_all_gather(p, n)),
        "halved_ring": lambda p, n, request: plans.pipelined(plans.ring_all_gather(p, n), segments=2, in_flight=2),
        "direct": lambda p, n, request: plans.direct_all_gather(p, n),
    },
    "reduce_scatter": {  # on a ring it moves the same bytes as an all-gather, so it uses that plan, as "reduce" does
        "ring": lambda p, n, request: plans.ring_all_gather(p, n),
        "pipelined_ring": lambda p, n, request: request.pipelined(plans.ring_all_gather(p, n)),
        "rail_rings": lambda p, n, request: request.on_rails(plans.ring_all_gather(p, n)),
        "direct": lambda p, n, request: plans.direct_all_to_all(p, n),
        "all_reduce": lambda p, n, request: request.pipelined(plans.ring_all_reduce(p, n)),
    },
    "broadcast": {
        "tree": lambda p, n, request: trees.binomial_broadcast(p, n, request.root),
        "tree_at_once": lambda p, n, request: trees.binomial_broadcast_at_once(p, n, request.root),
        "scatter_all_gather": lambda p, n, request: trees.scatter_all_gather(p, n, request.root),
        "pipelined_ring": lambda p, n, request: request.along(chains.broadcast),
    },
    "reduce": {
        "tree": lambda p, n, request: trees.binomial_reduce(p, n, request.root),
        "ring": lambda p, n, request: plans.one_by_one(
            p, plans.ring_all_gather(p, n), plans.direct_gather(p, n, request.root)
        ),
        "segmented_ring": lambda p, n, request: plans.then_gathered(
            request.pipelined(plans.ring_all_gather(p, n)), n, request.root
        ),
        "pipelined_ring": lambda p, n, request: request.along(chains.reduce),
    },
    "gather": {
        "direct": lambda p, n, request: plans.direct_gather(p, n, request.root),
        "tree": lambda p, n, request: trees.binomial_gather(p, n, request.root),
    },
    "scatter": {
        "direct": lambda p, n, request: plans.direct_scatter(p, n, request.root),
        "tree": lambda p, n, request: trees.binomial_scatter(p, n, request.root),
    },
    "all_to_all": {
        "pairwise": lambda p, n, request: plans.pairwise_all_to_all(p, n),
        "direct": lambda p, n, request: plans.direct_all_to_all(p, n),
    },
    "barrier": {
        "dissemination": lambda p, n, request: plans.dissemination_barrier(p),
        "direct": lambda p, n, request: plans.direct_all_gather(p, 0.0),
    },
    "message": {"direct": lambda p, n, request: plans.message(n)},
}
