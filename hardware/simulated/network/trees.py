"""Collectives along trees, and all-reduces in which ranks at distances of powers of two exchange data.

In these all-reduces, the ranks beyond the largest power of two first send their data to a partner.
A `step` takes transfers (source, destination, bytes). A round is a step and how often it is repeated, here always once.
"""

from collections.abc import Iterator

from hardware.simulated.network import plans
from hardware.simulated.network.plans import Plan, step


def binomial_broadcast(num_ranks: int, payload_bytes: float, root: int = 0) -> Plan:
    """Return the plan in which every rank that has the payload forwards it, which doubles the holders each step."""
    rounds = []
    for reach in _list_reaches(num_ranks):
        pairs = [(i, i + reach) for i in range(min(reach, num_ranks - reach))]
        rounds.append((step(((a + root) % num_ranks, (b + root) % num_ranks, payload_bytes) for a, b in pairs), 1))
    return Plan(num_ranks, tuple(rounds))


def binomial_broadcast_at_once(num_ranks: int, payload_bytes: float, root: int = 0) -> Plan:
    """Return the plan in which every rank that has received the payload sends it to all its children at once.

    The transfers to a rank's children share its NIC. With ranks counted from the root, the children of rank i
    are i + 2^k for all 2^k > i. A rank is as many hops from the root as its number has ones in binary.
    """
    rounds = []
    for hops in range((num_ranks - 1).bit_length()):
        senders = [i for i in range(num_ranks) if i.bit_count() == hops]
        pairs = []
        for i in senders:
            pairs += [(i, i + reach) for reach in _list_reaches(num_ranks) if i < reach < num_ranks - i]
        rounds.append((step(((a + root) % num_ranks, (b + root) % num_ranks, payload_bytes) for a, b in pairs), 1))
    return Plan(num_ranks, tuple(rounds))


def binomial_reduce(num_ranks: int, payload_bytes: float, root: int = 0) -> Plan:
    """Return the plan of the binomial broadcast in reverse."""
    return plans.reverse(binomial_broadcast(num_ranks, payload_bytes, root))


def binomial_scatter(num_ranks: int, payload_bytes: float, root: int = 0) -> Plan:
    """Return the plan in which every rank that holds parts for other ranks passes on the more distant half."""
    part = payload_bytes / num_ranks
    rounds = []
    for reach in reversed(_list_reaches(num_ranks)):
        rows = [
            ((i + root) % num_ranks, (i + reach + root) % num_ranks, part * min(reach, num_ranks - i - reach))
            for i in range(0, num_ranks - reach, 2 * reach)
        ]
        rounds.append((step(rows), 1))
    return Plan(num_ranks, tuple(rounds))


def binomial_gather(num_ranks: int, payload_bytes: float, root: int = 0) -> Plan:
    """Return the plan of the binomial scatter in reverse."""
    return plans.reverse(binomial_scatter(num_ranks, payload_bytes, root))


def scatter_all_gather(num_ranks: int, payload_bytes: float, root: int = 0) -> Plan:
    """Return the plan of a broadcast by a binomial scatter, then a ring all-gather (van de Geijn)."""
    scatter = binomial_scatter(num_ranks, payload_bytes, root)
    return plans.one_by_one(num_ranks, scatter, plans.ring_all_gather(num_ranks, payload_bytes))


def binomial_all_reduce(num_ranks: int, payload_bytes: float) -> Plan:
    """Return the plan of a reduction to rank 0, then a broadcast."""
    reduce = binomial_reduce(num_ranks, payload_bytes)
    return plans.one_by_one(num_ranks, reduce, plans.reverse(reduce))


def double_tree(num_ranks: int, payload_bytes: float, num_chunks: int) -> Plan:
    """Return the plan of an all-reduce along two binary trees, each with half of the payload in chunks.

    A rank is an inner node of at most one of the trees. At step t the ranks of height h (0 is a leaf) send chunk t - h
    of their half to their parent; then the same transfers go backwards.
    """
    chunk_bytes = payload_bytes / 2 / num_chunks
    first_tree = {node: parent for node, parent in _walk_tree(0, num_ranks, None) if parent is not None}
    mirror = [_mirror_rank(rank, num_ranks) for rank in range(num_ranks)]
    second_tree = {mirror[node]: mirror[parent] for node, parent in first_tree.items()}
    sends = []
    for parents in (first_tree, second_tree):
        heights = _find_heights(parents)
        sends += [(heights[node], node, parent) for node, parent in parents.items()]
    if not sends:
        return Plan(num_ranks, ())
    rounds = []
    for time in range(num_chunks + max(height for height, _, _ in sends)):
        rows = [(node, parent, chunk_bytes) for height, node, parent in sends if 0 <= time - height < num_chunks]
        rounds.append((step(rows), 1))
    up = Plan(num_ranks, tuple(rounds))
    return plans.one_by_one(num_ranks, up, plans.reverse(up))


def _list_reaches(num_ranks: int) -> list[int]:
    """Return the powers of two below `num_ranks`, which are the distances that transfers cover."""
    return [2**k for k in range((num_ranks - 1).bit_length())]


def _walk_tree(begin: int, end: int, parent: int | None) -> Iterator[tuple[int, int | None]]:
    """Yield the nodes of the in-order binary tree of the ranks from `begin` to `end`, with their parents.

    The left subtree is the largest complete one that fits. So ranks 0 to 5 have the root 3, with the subtrees 0, 1, 2
    and 4, 5. If `begin` is even, all even ranks are leaves.
    """
    if begin < end:
        root = begin + _round_down_to_power_of_two(end - begin) - 1
        yield root, parent
        yield from _walk_tree(begin, root, root)
        yield from _walk_tree(root + 1, end, root)


def _mirror_rank(rank: int, num_ranks: int) -> int:
    """Return the rank that takes this rank's place in the second tree.

    The returned rank has the other parity, except for one rank if the number of ranks is odd.
    """
    return num_ranks - 1 - rank if num_ranks % 2 == 0 else (rank + 1) % num_ranks


def _find_heights(parents: dict[int, int]) -> dict[int, int]:
    """Return each node's distance from the deepest leaf below it."""
    heights: dict[int, int] = dict.fromkeys({*parents, *parents.values()}, 0)
    for node in parents:
        height = 0
        ancestor = node
        while ancestor in parents:
            height = height + 1
            ancestor = parents[ancestor]
            heights[ancestor] = max(heights[ancestor], height)
    return heights


def recursive_doubling(num_ranks: int, payload_bytes: float) -> Plan:
    """Return the plan in which every rank exchanges the whole payload with the ranks at distance 1, 2, 4, ...

    >>> [one.payload_bytes.tolist() for one in recursive_doubling(3, 8.0).steps()]
    [[8.0], [8.0, 8.0], [8.0]]
    """
    distances = _list_reaches(_round_down_to_power_of_two(num_ranks))
    return _plan_exchanges(num_ranks, payload_bytes, [(distance, payload_bytes) for distance in distances])


def halving_doubling(num_ranks: int, payload_bytes: float) -> Plan:
    """Return Rabenseifner's plan: reduce-scatter by halving vector and distance, all-gather by doubling both."""
    num_paired = _round_down_to_power_of_two(num_ranks)
    halving = [(num_paired // 2**k, payload_bytes / 2**k) for k in range(1, num_paired.bit_length())]
    return _plan_exchanges(num_ranks, payload_bytes, halving + halving[::-1])


def _round_down_to_power_of_two(number: int) -> int:
    return 1 << (number.bit_length() - 1)


def _plan_exchanges(num_ranks: int, payload_bytes: float, exchanges: list[tuple[int, float]]) -> Plan:
    """Return the plan of exchanges (distance, bytes) among the first 2^k ranks. Others take part before and after."""
    num_paired = _round_down_to_power_of_two(num_ranks)
    extra_ranks = range(num_paired, num_ranks)
    steps = []
    for distance, size_bytes in exchanges:  # a distance is a power of two, so partners differ in that one bit
        steps.append(step((i, i ^ distance, size_bytes) for i in range(num_paired)))
    if extra_ranks:
        hand_in = step((i, i - num_paired, payload_bytes) for i in extra_ranks)
        hand_back = step((i - num_paired, i, payload_bytes) for i in extra_ranks)
        steps = [hand_in, *steps, hand_back]
    return Plan(num_ranks, tuple((transfers, 1) for transfers in steps))
