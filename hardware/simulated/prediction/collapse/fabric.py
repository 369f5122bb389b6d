"""Connects the few ranks that stand for all, and refuses the exchanges that would need the other ranks."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import NoReturn, override

import numpy as np
import torch

from hardware.simulated.communication.channel import ROOTED, Channel, PendingCollective
from hardware.simulated.communication.exchange import Carry, Exchange, ExchangePart, Post, Route
from hardware.simulated.communication.fabric import Fabric
from hardware.simulated.communication.plan_cache import Targets
from hardware.simulated.communication.values import RankCall
from hardware.simulated.engine.engine import Engine
from hardware.simulated.network.base import Network
from hardware.simulated.network.protocol import Protocol
from hardware.simulated.prediction.collapse.links import CollapsedLinks
from hardware.simulated.prediction.collapse.symmetry import HINT, CannotCollapse, Symmetry


class CollapsedFabric(Fabric):
    """The connection between the ranks of a run in which only the first rank of each symmetry class is simulated."""

    def __init__(
        self,
        engine: Engine,
        network: Network,
        protocol: Protocol,
        num_ranks: int,
        symmetry: Symmetry,
        links: CollapsedLinks,
    ) -> None:
        super().__init__(engine, network, protocol, num_ranks, links=links)
        self.symmetry = symmetry

    @override
    def simulated(self, ranks: np.ndarray) -> np.ndarray:
        """Return the ranks of a group that are the first of their classes, as ranks in the group."""
        return np.flatnonzero(self.symmetry.classes[ranks] == ranks)

    @override
    def carry(
        self,
        kind: str,
        payload_bytes: float,
        root: int,
        parts: Callable[[], np.ndarray] | Targets | None,
        devices: np.ndarray,
        begins: Callable[[Exchange], float] = lambda exchange: exchange.began_s,
        through_host: bool = False,
    ) -> Carry:
        if callable(parts):
            parts = partial(self._require_equal_parts, kind, parts)
        return super().carry(kind, payload_bytes, root, parts, devices, begins, through_host)

    @override
    def _make_channel(self, ranks: Sequence[int]) -> Channel:
        return CollapsedChannel(self, ranks)

    def _require_equal_parts(self, kind: str, parts: Callable[[], np.ndarray]) -> np.ndarray:
        table = parts()
        if (table != table[0, 0]).any():
            _refuse(self.engine, f"{kind} with parts of different sizes is not modelled: {HINT}")
        return table


class CollapsedChannel(Channel):
    """Matches the calls of the simulated ranks of one group."""

    @override
    def meet(
        self,
        number: int,
        rank: int,
        call: RankCall,
        combine: Callable[[Sequence[RankCall]], None],
        kind: str,
        payload_bytes: float,
        root: int,
        unequal: bool,
    ) -> ExchangePart:
        is_like_others = kind == "broadcast" and root in self._places  # in a broadcast all ranks hold equal tensors
        if kind in ROOTED and len(self._simulated) < len(self.ranks) and not is_like_others:
            _refuse(self._fabric.engine, f"{call} has a root, which differs from the other ranks: {HINT}")
        return super().meet(number, rank, call, combine, kind, payload_bytes, root, unequal)

    @override
    def post(
        self,
        sends: bool,
        rank: int,
        peer: int | None,
        tag: int,
        tensor: torch.Tensor,
        route: Route = "plain",
        joins: bool = False,
        size_bytes: int | None = None,
    ) -> Post:
        if peer not in self._places:
            whom = "anyone" if peer is None else f"rank {self.ranks[peer]}, which is not simulated"
            _refuse(self._fabric.engine, f"rank {self.ranks[rank]} exchanges messages with {whom}: {HINT}")
        return super().post(sends, rank, peer, tag, tensor, route, joins, size_bytes)

    @override
    def _combine(self, collective: PendingCollective, combine: Callable[[Sequence[RankCall]], None]) -> None:
        if any(call.inputs or call.outputs for call in collective.calls.values()):
            problem = f"{collective.description} needs values of ranks that are not simulated"
            _refuse(self._fabric.engine, f"{problem}: {HINT}, or let its tensors be fake")
        super()._combine(collective, combine)


def _refuse(engine: Engine, reason: str) -> NoReturn:
    engine.refuse(CannotCollapse(f"collapse: {reason}"))
