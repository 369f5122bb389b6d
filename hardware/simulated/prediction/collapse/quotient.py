"""Shrinks the concurrent plans of symmetric groups: one transfer stands for each set of symmetric transfers.

Translations (`symmetry.py`) that map a plan and its siblings to themselves, and links to links, leave a transfer and
all its images with the same rate at all times, since max-min fair rates are unique. So one of them is solved for all,
on one link that represents all its images. Whether the translations have this property is checked transfer by transfer
and link by link, in the manner of an equitable partition (Godsil and Royle, Algebraic Graph Theory, 2001, section 9.3):
every transfer of a kind crosses equally many links of each kind, and every link of a kind is crossed by equally many
transfers of each kind.
"""

from dataclasses import dataclass, replace

import numpy as np

from hardware.simulated.network import arrays
from hardware.simulated.network.base import Wires
from hardware.simulated.network.plans import Plan, Step
from hardware.simulated.network.program import Program
from hardware.simulated.prediction.collapse.symmetry import Symmetry


@dataclass(frozen=True, eq=False)
class Quotient:
    """A program with one transfer for each set of symmetric transfers.

    Args:
        program: the program of the first rank of each class.
        ranks: the global rank that each rank of the program represents.
        links: the links that the program uses, each the first of its kind.
    """

    program: Program
    ranks: np.ndarray
    links: np.ndarray


class LinkKinds:
    """Groups the links that translations map to each other, as far as the transfers seen so far show.

    Attributes:
        first: the first link of each link's kind, shape (links,).
    """

    def __init__(self, wires: Wires, capacity: np.ndarray) -> None:
        self.first = np.arange(len(capacity))
        self._used = np.zeros(len(capacity), bool)
        self._wires = wires
        self._capacity = capacity

    def join(self, together: np.ndarray) -> bool:
        """Record that links are of one kind; kinds that are in use do not change.

        Args:
            together: links, shape (kinds, links); those in one row are of one kind.

        Returns:
            whether the links could be joined, which requires equal capacity and latency within each kind.
        """
        rows = np.repeat(np.arange(len(together)), together.shape[1])
        links = together.ravel()
        first = self.first.copy()
        while True:  # spread the lowest link of each row to the others, until nothing changes
            least = np.full(len(together), len(first))
            np.minimum.at(least, rows, first[links])
            joined = first.copy()
            np.minimum.at(joined, links, least[rows])
            joined = joined[joined]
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
        plan: the plan of each group.
        siblings: the ranks of the groups, shape (groups, ranks).
        symmetry: the translations between ranks.
        wires: the network's links.
        kinds: the kinds of links so far, which the plan may join.
    """
    rounds = [_Transfers.of(step, plan, siblings, symmetry, wires) for step, _ in plan.rounds]
    if not all(transfers is not None and transfers.join(kinds) for transfers in rounds):
        return None
    ranks = np.unique(symmetry.classes[siblings])
    index = np.searchsorted(ranks, symmetry.classes)
    tables = [transfers.sends(index, kinds) for transfers in rounds if transfers is not None]
    if any(table is None for table in tables):
        return None
    return _assemble_quotient(plan, ranks, [table for table in tables if table is not None])


@dataclass(frozen=True, eq=False)
class _Transfers:
    """The transfers of one step, by kind and translation.

    Args:
        sources, destinations: global ranks, shape (kinds, translations); the first of each row represents the row.
        payload_bytes, latency_s, most: of each kind of transfer, shape (kinds,).
        routes: the links of each transfer, shape (kinds, translations, hops), padded with -1.
        efficiency: payload over bytes on the wire.
    """

    sources: np.ndarray
    destinations: np.ndarray
    payload_bytes: np.ndarray
    latency_s: np.ndarray
    most: np.ndarray
    routes: np.ndarray
    efficiency: float

    @staticmethod
    def of(step: Step, plan: Plan, siblings: np.ndarray, symmetry: Symmetry, wires: Wires) -> "_Transfers | None":
        """Return the transfers of all sibling groups; None if a translation maps a transfer to one that is missing."""
        sources = siblings[:, step.sources].ravel()
        destinations = siblings[:, step.destinations].ravel()
        payload_bytes = np.tile(step.payload_bytes, len(siblings))
        # Transfers are of one kind if they are equal once their source is moved to the first rank of its class.
        elements = symmetry.elements[sources]
        offsets = symmetry.moved_back(destinations, elements)
        kind = symmetry.classes[sources] * symmetry.num_ranks + offsets
        order = np.lexsort((elements, kind))
        if len(order) % symmetry.size:
            return None
        # Each kind must have one transfer for every translation, all with the same payload, hops and latency.
        order = order.reshape(-1, symmetry.size)
        grid = kind[order]
        alike = (grid == grid[:, :1]).all() and (elements[order] == np.arange(symmetry.size)).all()
        if not alike or (payload_bytes[order] != payload_bytes[order[:, :1]]).any():
            return None
        route = wires.route(sources, destinations)
        route[sources == destinations] = -1
        routed_s = np.where(route >= 0, wires.latency_s[route], 0.0).sum(1)
        latency_s = plan.latencies_s(step, routed_s.reshape(len(siblings), -1)).ravel()
        routes = route[order]
        latency_s = latency_s[order]
        if ((routes < 0) != (routes[:, :1] < 0)).any() or (latency_s != latency_s[:, :1]).any():
            return None
        most = plan.most_bytes_per_s(payload_bytes, routed_s)
        columns = payload_bytes[order[:, 0]], latency_s[:, 0], most[order[:, 0]]
        return _Transfers(sources[order], destinations[order], *columns, routes, plan.efficiency)

    def join(self, kinds: LinkKinds) -> bool:
        """Record which links the translations map to each other; return whether these links could be joined."""
        by_hop = np.moveaxis(self.routes, 2, 1).reshape(-1, self.routes.shape[1])  # (kinds x hops, translations)
        used = by_hop[by_hop[:, 0] >= 0]
        return not len(used) or kinds.join(used)

    def sends(self, index: np.ndarray, kinds: LinkKinds) -> "_Table | None":
        """Return one send for each kind; None if the links of a kind are not all crossed by equally many transfers.

        Args:
            index: the rank of the program that represents each global rank.
            kinds: the kinds of links.
        """
        sizes = np.bincount(kinds.first, minlength=len(kinds.first))
        by_hop = np.sort(np.moveaxis(self.routes, 2, 1), axis=2)  # (kinds, hops, translations)
        # the transfers per link
        times = self.routes.shape[1] // np.maximum(1, 1 + (np.diff(by_hop, axis=2) > 0).sum(2))
        first = np.where(by_hop[..., 0] >= 0, kinds.first[by_hop[..., 0]], -1)  # (kinds, hops)
        used = first >= 0
        if (times * np.where(used, sizes[first], 0) != np.where(used, self.routes.shape[1], 0)).any():
            return None
        for many in np.unique(times[used]):
            rows = by_hop[used & (times == many)]
            if (rows.reshape(len(rows), -1, many) != rows[:, ::many, None]).any():
                return None
        order = np.argsort(index[self.sources[:, 0]], kind="stable")
        hops = np.where(used, times, 0)[order]
        table = np.zeros(len(order), arrays.SEND)
        table["payload_bytes"] = self.payload_bytes[order]
        table["wire_bytes"] = table["payload_bytes"] / self.efficiency
        table["latency_s"], table["hops"] = self.latency_s[order], hops.sum(1)
        table["most"] = self.most[order]
        table["destination"] = index[self.destinations[order, 0]]
        return _Table(index[self.sources[order, 0]], table, np.repeat(first[order].ravel(), hops.ravel()))


@dataclass(frozen=True, eq=False)
class _Table:
    """The sends of a step, by source.

    Args:
        sources: ranks of the program, shape (sends,).
        sends: `arrays.SEND`, without the beginnings of routes.
        routes: the links of all routes, one route after the other.
    """

    sources: np.ndarray
    sends: np.ndarray
    routes: np.ndarray


def _assemble_quotient(plan: Plan, ranks: np.ndarray, tables: list[_Table]) -> Quotient:
    """Join the tables of a plan's rounds into the program of the ranks that represent all."""
    num_ranks = len(ranks)
    rounds = []
    expect = []
    offsets = []
    sends = [np.zeros(0, arrays.SEND)]
    begin = 0
    for table, (_, times) in zip(tables, plan.rounds, strict=True):
        destinations = table.sends["destination"]
        sent = np.bincount(table.sources, minlength=num_ranks)
        expect.append(sent + np.bincount(destinations, minlength=num_ranks))
        offsets.append(begin + np.append(0, np.cumsum(sent)))
        rounds.append((Step(table.sources, destinations, table.sends["payload_bytes"]), times))
        sends.append(table.sends)
        begin += len(table.sends)
    joined = np.concatenate(sends)
    joined["route"] = np.append(0, np.cumsum(joined["hops"]))[:-1]
    routes = np.concatenate([np.zeros(0, np.int64), *[table.routes for table in tables]])
    program = Program(
        replace(plan, num_ranks=num_ranks, rounds=tuple(rounds), hosts=None),
        np.cumsum([times for _, times in plan.rounds], dtype=np.int64),
        joined,
        routes,
        np.array(offsets, np.int64).reshape(len(rounds), num_ranks + 1),
        np.array(expect, np.int64).reshape(len(rounds), num_ranks),
    )
    return Quotient(program, ranks, np.unique(routes))
