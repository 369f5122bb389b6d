"""Plans of collectives: which rank sends how many bytes to which other rank, in which order.

Closed forms on a quiet network (p ranks, n bytes, alpha s latency, beta s/byte, lg the logarithm to base 2):

    ring all-reduce                                                 2(p-1) alpha + 2n(p-1)/p beta
    ring all-gather, ring reduce-scatter, pairwise all-to-all       (p-1) alpha + n(p-1)/p beta
    pipelined rings: N steps of tau = n/(pk) beta, d in flight      N tau + alpha if d tau >= tau + alpha, else
                                                                    step q d + r begins at q (tau + alpha) + r tau
    recursive doubling (trees.py), m = 2^floor(lg p)                lg m (alpha + n beta), + 2(alpha + n beta) if m < p
    halving and doubling (trees.py)                                 2 lg m alpha + 2n(m-1)/m beta, + the same
    binomial broadcast and reduce (trees.py)                        ceil(lg p) (alpha + n beta)
    binomial scatter and gather (trees.py)                          ceil(lg p) alpha + n(p-1)/p beta
    scatter, then ring all-gather (trees.py)                        (ceil(lg p) + p - 1) alpha + 2n(p-1)/p beta
    double binary tree (trees.py), c >= k - 1 chunks, p >= 3,       2(c+k-1)(alpha + n/c beta), less n/c beta where
        k = floor(lg p)                                             p < 3/2 2^k: the deepest leaf has no sibling then
    rings on rails (rails.py), h hosts of g, one segment            their steps, of (alpha + (g-1) alpha')/g
                                                                    + n/p max(beta/g, beta')
    hierarchical (hierarchy.py), h hosts of g                       2(g-1)(alpha' + n/g beta')
                                                                    + 2(h-1)(alpha + n/(gh) beta)
    slices along a chain (chains.py), S of tau = n/S beta           (p-2) (tau + alpha), + S steps of a pipelined ring
    direct gather, scatter and all-to-all                           alpha + n(p-1)/p beta
    dissemination barrier                                           ceil(lg p) alpha
    all-reduce in a switch that adds up                             alpha + n beta
    binomial broadcast, all children at once (trees.py), p = 2^k    k alpha + n k(k+1)/2 beta

(Thakur, Rabenseifner, Gropp, IJHPCA 2005, sections 4 and 5; barrier: Hensgen, Finkel, Manber, IJPP 1988; double tree:
Sanders, Speck, Traeff, Parallel Computing 2009.) Chunks are of n/p bytes, fractions of a byte included, so that the
closed forms hold for every p. A single rank sends nothing.

The rule by which the simulator carries out a plan: a rank takes its steps in order. Its transfers of step t begin when
those of step t - 1 have left (their last byte is on the wire), and when all transfers at steps <= t - depth that it or
one of its receivers takes part in have arrived: a receiver has room for `depth` steps. With depth 1 that is a
step-synchronous program of matching sends and receives; a greater depth pipelines.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import permutations

import numpy as np


@dataclass(frozen=True, eq=False)
class TransferStep:
    """Transfers that begin together: `payload_bytes[i]` from rank `sources[i]` to rank `destinations[i]`."""

    sources: np.ndarray  # (transfers,) int64
    destinations: np.ndarray  # (transfers,) int64
    payload_bytes: np.ndarray  # (transfers,) float64


@dataclass(frozen=True, eq=False)
class Plan:
    """The transfers by which the ranks of a group carry out a collective.

    Args:
        num_ranks: the size of the group.
        rounds: steps, each with the number of times it is repeated.
        depth: the number of steps that a rank may have in flight at the same time, >= 1.
        setup_s: seconds before the first step.
        overhead_s: seconds that every transfer takes beyond the latency of its route.
        inside_overhead_s: `overhead_s` between two ranks of one host.
        hosts: the host of each rank, shape (ranks,); None if no two ranks share one, or if both overheads are equal.
        efficiency: payload over bytes on the wire, in (0, 1].
        rings: the number of independent rings (`rails.py`), >= 1. No ring waits for another's latency, and each passes
            all hops in the end; with several rings, all transfers of a step therefore take the mean latency, weighted
            by payload.
        trips: the number of latencies that every transfer takes: 2 if its sender waits for a notice that its receiver
            is ready.
        window_bytes: the most unacknowledged bytes of a sender; a larger payload leaves at one window per round trip.
        gap_s: the minimum time to send a transfer, however small it is.
    """

    num_ranks: int
    rounds: tuple[tuple[TransferStep, int], ...]
    depth: int = 1
    setup_s: float = 0.0
    overhead_s: float = 0.0
    inside_overhead_s: float = 0.0
    hosts: np.ndarray | None = None
    efficiency: float = 1.0
    rings: int = 1
    trips: int = 1
    window_bytes: float = np.inf
    gap_s: float = 0.0

    def most_bytes_per_s(self, payload_bytes: np.ndarray, routed_s: np.ndarray) -> np.ndarray:
        """Return the highest wire rate that each transfer can reach, however fast the links are.

        Args:
            payload_bytes: the size of each transfer, shape (transfers,).
            routed_s: the latency of each transfer's route, shape (transfers,).
        """
        waits_for_acks = (payload_bytes > self.window_bytes) & (routed_s > 0)
        round_trip_s = np.where(waits_for_acks, 2 * routed_s, 1.0)
        most = np.where(waits_for_acks, self.window_bytes / self.efficiency / round_trip_s, np.inf)
        if self.gap_s:
            return np.where(payload_bytes > 0, np.minimum(most, payload_bytes / self.efficiency / self.gap_s), most)
        return most

    def latencies_s(self, step: TransferStep, routed_s: np.ndarray) -> np.ndarray:
        """Return the latency of each transfer of a step, including what the library adds.

        Args:
            routed_s: the latency of each route, shape (..., transfers); the result has the same shape.
        """
        added_s = np.full(len(step.sources), self.overhead_s)
        if self.hosts is not None:
            added_s[self.hosts[step.sources] == self.hosts[step.destinations]] = self.inside_overhead_s
        latency_s = self.trips * (routed_s + added_s)
        # a rate limit cannot delay an empty transfer; with one trip, an empty transfer is only a notification
        if self.gap_s and self.trips > 1:
            latency_s = latency_s + self.gap_s * (step.payload_bytes == 0)
        if self.rings == 1 or not len(step.sources):
            return latency_s
        weights = step.payload_bytes if step.payload_bytes.any() else None
        mean_s = np.average(latency_s, axis=-1, weights=weights)
        return np.broadcast_to(np.expand_dims(mean_s, -1), latency_s.shape)

    @property
    def least_s(self) -> float:
        """The minimum seconds that the library needs on any network, if no two steps overlap."""
        steps = ((self.latencies_s(step, np.zeros(len(step.sources))), times) for step, times in self.rounds)
        return self.setup_s + sum(times * float(added_s.max(initial=0.0)) for added_s, times in steps)

    def estimated_s(self, bytes_per_s: float) -> float:
        """Estimate how long the plan takes alone on links with this rate and no latency."""
        total_s = self.setup_s
        for step, times in self.rounds:
            sent_bytes = np.bincount(step.sources, step.payload_bytes).max(initial=0.0)
            leaves_s = float(sent_bytes) / self.efficiency / bytes_per_s
            arrives_s = leaves_s + float(self.latencies_s(step, np.zeros(len(step.sources))).max(initial=0.0))
            total_s += times * max(leaves_s, arrives_s / self.depth)
        return total_s

    @property
    def nbytes(self) -> int:
        """The approximate memory of the plan's arrays, in bytes."""
        return 500 + sum(500 + 3 * step.sources.nbytes for step, _ in self.rounds)  # a step has three arrays

    def steps(self) -> Iterator[TransferStep]:
        """Yield all steps in order, repetitions included."""
        for step, times in self.rounds:
            for _ in range(times):
                yield step


def ring_all_reduce(num_ranks: int, payload_bytes: float) -> Plan:
    """Return the plan of a reduce-scatter, then an all-gather, each once around the ring.

    >>> plan = ring_all_reduce(3, 6.0)
    >>> len(list(plan.steps())), plan.rounds[0][0].payload_bytes
    (4, array([2., 2., 2.]))
    """
    return _plan_ring(num_ranks, payload_bytes, 2 * (num_ranks - 1))


def ring_all_gather(num_ranks: int, payload_bytes: float) -> Plan:
    """Return the plan in which every rank's part of `payload_bytes` travels once around the ring.

    A reduce-scatter has the same plan, with sums as parts.
    """
    return _plan_ring(num_ranks, payload_bytes, num_ranks - 1)


def pipelined(ring: Plan, segments: int, in_flight: int) -> Plan:
    """Return the plan of a ring whose every step is cut into segments that follow each other.

    Args:
        segments: the number of segments of a step.
        in_flight: the number of segments that a rank may have in flight at the same time.

    Raises:
        ValueError: if more segments are in flight than a step has, so that a rank would pass on what it has not
            received.
    """
    if not 1 <= in_flight <= segments:
        raise ValueError(f"in_flight must be in [1, {segments}], got {in_flight}")
    rounds = []
    for step, times in ring.rounds:
        rounds.append((TransferStep(step.sources, step.destinations, step.payload_bytes / segments), times * segments))
    return replace(ring, rounds=tuple(rounds), depth=in_flight)


def then_gathered(ring: Plan, payload_bytes: float, root: int) -> Plan:
    """Return the plan of a pipelined reduce-scatter, after which all ranks send their parts to the root at once."""
    drained = ((step(()), ring.depth - 1),) if ring.rounds and ring.depth > 1 else ()  # wait for the last segments
    return replace(ring, rounds=(*ring.rounds, *drained, *direct_gather(ring.num_ranks, payload_bytes, root).rounds))


def switched_all_reduce(num_ranks: int, payload_bytes: float) -> Plan:
    """Return the plan in which every rank sends its whole tensor to a switch that sums, and receives the sum.

    The switch is not a rank, so the plan lets every rank send to the next one instead.
    """
    ranks = np.arange(num_ranks)
    once = TransferStep(ranks, (ranks + 1) % num_ranks, np.full(num_ranks, payload_bytes))
    return Plan(num_ranks, ((once, 1),) if num_ranks > 1 else ())


def pairwise_all_to_all(num_ranks: int, payload_bytes: float) -> Plan:
    """Return the plan in which rank i sends its part for rank i + k at step k. Each rank holds `payload_bytes`."""
    part = payload_bytes / num_ranks
    return _plan_shifts(num_ranks, range(1, num_ranks), part)


def unequal_all_to_all(parts: np.ndarray) -> Plan:
    """Return the plan of `pairwise_all_to_all` with `parts[i, j]` bytes from rank i to rank j.

    If each rank sends to only one other rank, as around a ring, the plan has one step.
    """
    ranks = np.arange(len(parts))
    if len(parts) > 2 and (np.count_nonzero(parts, axis=1) == 1).all() and not parts.diagonal().any():
        return Plan(len(parts), ((TransferStep(ranks, parts.argmax(1), parts.max(1).astype(np.float64)), 1),))
    steps = []
    for k in range(1, len(parts)):
        targets = (ranks + k) % len(parts)
        steps.append(TransferStep(ranks, targets, parts[ranks, targets].astype(np.float64)))
    return Plan(len(parts), tuple((step, 1) for step in steps))


def at_once(plan: Plan) -> Plan:
    """Return `plan` with all its transfers in a single step."""
    steps = list(plan.steps())
    if not steps:
        return plan
    columns = zip(*((step.sources, step.destinations, step.payload_bytes) for step in steps), strict=True)
    return Plan(plan.num_ranks, ((TransferStep(*map(np.concatenate, columns)), 1),))


def direct_all_to_all(num_ranks: int, payload_bytes: float) -> Plan:
    """Return the plan in which every rank sends all its parts at once."""
    part = payload_bytes / num_ranks
    pairs = ((i, j, part) for i, j in permutations(range(num_ranks), 2))
    return Plan(num_ranks, ((step(pairs), 1),) if num_ranks > 1 else ())


def direct_all_gather(num_ranks: int, payload_bytes: float) -> Plan:
    """Return the plan in which every rank sends its part of `payload_bytes` to all others at once."""
    return direct_all_to_all(num_ranks, payload_bytes)


def dissemination_barrier(num_ranks: int) -> Plan:
    """Return the plan in which rank i notifies rank i + 2^k at step k."""
    reaches = [2**k for k in range((num_ranks - 1).bit_length())]
    return _plan_shifts(num_ranks, reaches, 0.0)


def direct_gather(num_ranks: int, payload_bytes: float, root: int = 0) -> Plan:
    """Return the plan in which all ranks send their part of `payload_bytes` to the root at once."""
    part = payload_bytes / num_ranks
    once = step((i, root, part) for i in range(num_ranks) if i != root)
    return Plan(num_ranks, ((once, 1),) if num_ranks > 1 else ())


def direct_scatter(num_ranks: int, payload_bytes: float, root: int = 0) -> Plan:
    """Return the plan in which the root sends every rank its part of `payload_bytes` at once."""
    return reverse(direct_gather(num_ranks, payload_bytes, root))


@lru_cache(maxsize=1024)
def message(payload_bytes: float) -> Plan:
    """Return the plan of one message from rank 0 to rank 1."""
    return Plan(2, ((step([(0, 1, payload_bytes)]), 1),))


def step(transfers: Iterable[tuple[int, int, float]]) -> TransferStep:
    """Return the step with these transfers (source, destination, payload bytes)."""
    rows = list(transfers)
    table = np.array(rows, np.float64).reshape(len(rows), 3)
    return TransferStep(table[:, 0].astype(np.int64), table[:, 1].astype(np.int64), table[:, 2].copy())


def backwards(one: TransferStep) -> TransferStep:
    """Return the step with every transfer in the opposite direction."""
    return TransferStep(one.destinations, one.sources, one.payload_bytes)


def notified(plan: Plan) -> Plan:
    """Return the plan preceded by a step in which all receivers notify their senders that they are ready."""
    notices = at_once(reverse(plan))
    empty = (
        (TransferStep(step.sources, step.destinations, 0.0 * step.payload_bytes), times)
        for step, times in notices.rounds
    )
    return one_by_one(plan.num_ranks, replace(notices, rounds=tuple(empty)), plan)


def reverse(plan: Plan) -> Plan:
    """Return the plan with every transfer in the opposite direction, the last step first."""
    return replace(plan, rounds=tuple((backwards(step), times) for step, times in reversed(plan.rounds)))


def one_by_one(num_ranks: int, *parts: Plan) -> Plan:
    """Return the plan that runs several plans of the same ranks one after the other."""
    return Plan(num_ranks, tuple(row for plan in parts for row in plan.rounds))


def _plan_shifts(num_ranks: int, distances: Iterable[int], part_bytes: float) -> Plan:
    """Return a plan with one step for each distance, in which rank i sends `part_bytes` to rank i + distance."""
    rounds = []
    for distance in distances:
        rounds.append((step((i, (i + distance) % num_ranks, part_bytes) for i in range(num_ranks)), 1))
    return Plan(num_ranks, tuple(rounds))


def _plan_ring(num_ranks: int, payload_bytes: float, num_steps: int) -> Plan:
    ranks = np.arange(num_ranks)
    once = TransferStep(ranks, (ranks + 1) % num_ranks, np.full(num_ranks, payload_bytes / num_ranks))
    return Plan(num_ranks, ((once, num_steps),) if num_steps else ())
