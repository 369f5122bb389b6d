"""Shrinks the concurrent plans of symmetric groups: one transfer stands for each set of symmetric transfers.

A *kind* is a set of transfers, or of links, that the translations of `symmetry.py` map to each other. If translations
map a plan and its siblings to themselves, and links to links, all transfers of a kind have the same rate at all times,
since max-min fair rates are unique. So only the first transfer of each kind is solved, on the first link of each kind.
This condition is checked transfer by transfer and link by link, in the manner of an equitable partition (Godsil and
Royle, Algebraic Graph Theory, 2001, section 9.3): every transfer of a kind crosses equally many links of each kind, and
every link of a kind is crossed by equally many transfers of each kind.
"""

from dataclasses import dataclass, replace

import numpy as np

from hardware.simulated.network import arrays
from hardware.simulated.network.base import Wires
from hardware.simulated.network.plans import Plan, TransferStep
from hardware.simulated.network.program import TransferProgram
from hardware.simulated.prediction.collapse.symmetry import Symmetry


@dataclass(frozen=True, eq=False)
class Quotient:
    """A program with one transfer for each set of symmetric transfers.

    Args:
        program: the transfers and routes for the network's solver, with one rank for each class of symmetric ranks.
        ranks: the global rank that each rank of the program represents.
        links: the links that the program uses, each the first of its kind.
    """

    program: TransferProgram
    ranks: np.ndarray
    links: np.ndarray


class LinkKinds:
    """Groups the links that translations map to each other, as far as the transfers seen so far show.

    Attributes:
        first: for each link, the lowest link of its kind, which also serves as the kind's number, shape (links,).
    """

    def __init__(self, wires: Wires, capacity: np.ndarray) -> None:
        self.first = np.arange(len(capacity))
        self._used = np.zeros(len(capacity), bool)  # whether an earlier `join` has had the link
        self._wires = wires
        self._capacity = capacity

    def join(self, together: np.ndarray) -> bool:
        """Merge the kinds of some links, unless that would change the kind of a link that is in use.

        Args:
            together: links, shape (kinds, links); those in one row are of one kind.

        Returns:
            whether the links could be joined, which requires equal capacity and latency within each kind.
        """
        rows = np.repeat(np.arange(len(together)), together.shape[1])
        links = together.ravel()
        first = self.first.copy()
        while True:  # spread the lowest link of each row to the others, until nothing changes
            lowest_of_row = np.full(len(together), len(first))  # begins above all links
            np.minimum.at(lowest_of_row, rows, first[links])
            joined = first.copy()
            np.minimum.at(joined, links, lowest_of_row[rows])
            joined = joined[joined]  # a link follows the first of its kind, if that one has just joined a lower kind
            if np.array_equal(joined, first):
                break
            first = joined
        if (first[self._used] != self.first[self._used]).any():
            return False
        for values in (self._capacity, self._wires.latency_s):
            if (values[links] != values[first[links]]).any():
                return False
        self.first = first
        self._used[links] = True
        return True


def quotient(plan: Plan, siblings: np.ndarray, symmetry: Symmetry, wires: Wires, kinds: LinkKinds) -> Quotient | None:
    """Return the plan with one rank for each set of symmetric ranks; None if symmetric ranks act differently.

    Args:
        plan: the rounds of transfers that each group carries out.
        siblings: the ranks of a group and of its translations, shape (groups, ranks).
        kinds: the kinds of links so far. This function merges those that the plan shows to be symmetric.
    """
    rounds = [_Transfers.of(step, plan, siblings, symmetry, wires) for step, _ in plan.rounds]
    if not all(transfers is not None and transfers.join(kinds) for transfers in rounds):
        return None
    ranks = np.unique(symmetry.classes[siblings])  # the first rank of each class, which represents it
    program_ranks = np.searchsorted(ranks, symmetry.classes)
    tables = [transfers.sends(program_ranks, kinds) for transfers in rounds if transfers is not None]
    if any(table is None for table in tables):
        return None
    return _assemble_quotient(plan, ranks, [table for table in tables if table is not None])


@dataclass(frozen=True, eq=False)
class _Transfers:
    """The transfers of one step, by kind and translation.

    Args:
        sources, destinations: global ranks, shape (kinds, translations); the first of each row represents the row.
        payload_bytes, latency_s, most: of each kind, shape (kinds,); `most` is its highest possible rate in bytes/s.
        routes: the links of each transfer, shape (kinds, translations, hops), padded with -1.
        efficiency: the payload divided by the bytes on the wire.
    """

    sources: np.ndarray
    destinations: np.ndarray
    payload_bytes: np.ndarray
    latency_s: np.ndarray
    most: np.ndarray
    routes: np.ndarray
    efficiency: float

    @staticmethod
    def of(step: TransferStep, plan: Plan, siblings: np.ndarray, symmetry: Symmetry, wires: Wires) -> _Transfers | None:
        """Return the transfers of all sibling groups; None if a translation maps a transfer to one that is missing."""
        sources = siblings[:, step.sources].ravel()
        destinations = siblings[:, step.destinations].ravel()
        payload_bytes = np.tile(step.payload_bytes, len(siblings))
        # Transfers are of one kind if they are equal once their source is moved to the first rank of its class.
        translations = symmetry.elements[sources]
        moved_destinations = symmetry.moved_back(destinations, translations)
        kind = symmetry.classes[sources] * symmetry.num_ranks + moved_destinations  # one number for the pair of ranks
        order = np.lexsort((translations, kind))  # by kind, and within a kind by translation
        if len(order) % symmetry.size:
            return None
        # Each kind must have one transfer for every translation, all with the same payload, hops and latency.
        order = order.reshape(-1, symmetry.size)  # (kinds, translations)
        grid = kind[order]
        is_complete = (grid == grid[:, :1]).all() and (translations[order] == np.arange(symmetry.size)).all()
        if not is_complete or (payload_bytes[order] != payload_bytes[order[:, :1]]).any():
            return None
        route = wires.route(sources, destinations)
        route[sources == destinations] = -1  # a transfer from a rank to itself crosses no link
        routed_s = np.where(route >= 0, wires.latency_s[route], 0.0).sum(1)  # the latency of the links alone
        latency_s = plan.latencies_s(step, routed_s.reshape(len(siblings), -1)).ravel()
        routes = route[order]
        latency_s = latency_s[order]
        if ((routes < 0) != (routes[:, :1] < 0)).any() or (latency_s != latency_s[:, :1]).any():
            return None
        most = plan.most_bytes_per_s(payload_bytes, routed_s)
        columns = payload_bytes[order[:, 0]], latency_s[:, 0], most[order[:, 0]]  # of each kind's first transfer
        return _Transfers(sources[order], destinations[order], *columns, routes, plan.efficiency)

    def join(self, kinds: LinkKinds) -> bool:
        """Record which links the translations map to each other; return whether these links could be joined."""
        by_hop = np.moveaxis(self.routes, 2, 1).reshape(-1, self.routes.shape[1])  # (kinds x hops, translations)
        used = by_hop[by_hop[:, 0] >= 0]  # without the padding of short routes
        return not len(used) or kinds.join(used)

    def sends(self, program_ranks: np.ndarray, kinds: LinkKinds) -> _Table | None:
        """Return one send for each kind; None if the links of a kind are not all crossed by equally many transfers.

        If n transfers of a kind cross each link, the send's route lists that link n times, which loads it equally.

        Args:
            program_ranks: the rank of the program that represents each global rank.
        """
        links_in_kind = np.bincount(kinds.first, minlength=len(kinds.first))
        by_hop = np.sort(np.moveaxis(self.routes, 2, 1), axis=2)  # (kinds, hops, translations)
        distinct_links = 1 + (np.diff(by_hop, axis=2) > 0).sum(2)  # (kinds, hops)
        per_link = self.routes.shape[1] // np.maximum(1, distinct_links)
        link_kinds = np.where(by_hop[..., 0] >= 0, kinds.first[by_hop[..., 0]], -1)  # (kinds, hops)
        used = link_kinds >= 0  # False for the padding of short routes
        # At each hop, the transfers of a kind must cover all links of one kind, with `per_link` transfers on each.
        if (per_link * np.where(used, links_in_kind[link_kinds], 0) != np.where(used, self.routes.shape[1], 0)).any():
            return None
        for count in np.unique(per_link[used]):  # each sorted row must consist of runs of `count` equal links
            rows = by_hop[used & (per_link == count)]
            if (rows.reshape(len(rows), -1, count) != rows[:, ::count, None]).any():
                return None

        order = np.argsort(program_ranks[self.sources[:, 0]], kind="stable")  # a program lists its sends by source
        repeats = np.where(used, per_link, 0)[order]
        table = np.zeros(len(order), arrays.SEND)
        table["payload_bytes"] = self.payload_bytes[order]
        table["wire_bytes"] = table["payload_bytes"] / self.efficiency
        table["latency_s"], table["hops"] = self.latency_s[order], repeats.sum(1)
        table["most"] = self.most[order]
        table["destination"] = program_ranks[self.destinations[order, 0]]
        routes = np.repeat(link_kinds[order].ravel(), repeats.ravel())
        return _Table(program_ranks[self.sources[order, 0]], table, routes)


@dataclass(frozen=True, eq=False)
class _Table:
    """The sends of a step, by source.

    Args:
        sources: ranks of the program, shape (sends,).
        sends: `arrays.SEND` records. `_assemble_quotient` fills in their field `route`.
        routes: the links of all routes, one route after the other.
    """

    sources: np.ndarray
    sends: np.ndarray
    routes: np.ndarray


def _assemble_quotient(plan: Plan, ranks: np.ndarray, tables: list[_Table]) -> Quotient:
    """Join the tables of a plan's rounds into one `TransferProgram`, whose ranks are the representatives `ranks`."""
    num_ranks = len(ranks)
    rounds = []
    expect = []  # for each round, the number of transfers in which each rank takes part
    offsets = []  # for each round, the position of each rank's first send, and the end
    sends = [np.zeros(0, arrays.SEND)]  # `concatenate` needs an array even if there are no rounds
    begin = 0
    for table, (_, times) in zip(tables, plan.rounds, strict=True):
        destinations = table.sends["destination"]
        sent = np.bincount(table.sources, minlength=num_ranks)
        expect.append(sent + np.bincount(destinations, minlength=num_ranks))
        offsets.append(begin + np.append(0, np.cumsum(sent)))
        rounds.append((TransferStep(table.sources, destinations, table.sends["payload_bytes"]), times))
        sends.append(table.sends)
        begin += len(table.sends)
    joined = np.concatenate(sends)
    joined["route"] = np.append(0, np.cumsum(joined["hops"]))[:-1]  # where each send's route begins in `routes`
    routes = np.concatenate([np.zeros(0, np.int64), *[table.routes for table in tables]])
    program = TransferProgram(
        replace(plan, num_ranks=num_ranks, rounds=tuple(rounds), hosts=None),
        np.cumsum([times for _, times in plan.rounds], dtype=np.int64),
        joined,
        routes,
        np.array(offsets, np.int64).reshape(len(rounds), num_ranks + 1),
        np.array(expect, np.int64).reshape(len(rounds), num_ranks),
    )
    return Quotient(program, ranks, np.unique(routes))
