"""The simulated network ("fabric") as a rank's process sees it: it passes operations on to the launcher's."""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from typing import NoReturn

import torch

from hardware.launcher.simulated.ranks.arena import Arena, ArenaParcel
from hardware.launcher.simulated.ranks.engine import RankEngine, RankPart
from hardware.simulated.communication.exchange import Route
from hardware.simulated.communication.fabric import GroupKey
from hardware.simulated.communication.values import RankCall
from hardware.simulated.devices.interfaces import AnyChannel


class RankFabric:
    """A stand-in for `Fabric` in the process of a rank. `library` is torch's name of what moves the bytes."""

    direct_pairs = None  # a script chooses its libraries itself
    has_timeouts = True

    def __init__(self, engine: RankEngine, arena: Arena, library: str) -> None:
        self.engine = engine
        self.arena = arena
        self.library = library
        self._numbers = count()  # requests to the launcher name a channel by its number

    def channel(self, key: GroupKey, rank: int) -> AnyChannel[RankPart]:
        """Return the channel in which the calls of a group's ranks are matched."""
        number = next(self._numbers)
        self.engine.tell("channel", number, key[0], tuple(key[1]), rank)  # a key is the group's name and its ranks
        return RankChannel(self, number, key[1])


class RankChannel:
    """A stand-in for `Channel` in the process of a rank. That class documents the arguments of these methods."""

    def __init__(self, fabric: RankFabric, number: int, ranks: Sequence[int]) -> None:
        self.ranks = ranks
        self.library = fabric.library
        self._engine = fabric.engine
        self._arena = fabric.arena
        self._number = number

    def connect(self) -> None:
        """Create the group's NCCL communicator now."""
        self._engine.tell("connect", self._number)

    def fail(self, message: str) -> NoReturn:
        """End the run with an error."""
        self._engine.fail(message)

    def meet(
        self,
        number: int,
        rank: int,
        call: RankCall,
        combine: Callable,
        kind: str,
        payload_bytes: float,
        root: int,
        unequal: bool,
    ) -> RankPart:
        """Call a collective. `Proxy._on_meet` unpacks the request, in which a position stands for each tensor."""
        factor_tensors = [call.factor] if isinstance(call.factor, torch.Tensor) else []
        parcel = ArenaParcel(self._arena, given=[*call.inputs, *factor_tensors], got=call.outputs, shown=call.matched)
        part = self._begin_part(parcel, is_message=False)
        matched = parcel.places(call.matched)
        inputs = matched if call.inputs is call.matched else parcel.places(call.inputs)  # saves a look-up
        outputs = inputs if call.outputs is call.inputs else parcel.places(call.outputs)
        factor = parcel.places(factor_tensors) or call.factor  # [position] for a tensor, else the number or None
        call_fields = call.operation, matched, inputs, outputs, call.gives, factor
        meet_arguments = number, rank, kind, payload_bytes, root, unequal
        combiner = _name_combine(combine)
        self._engine.tell("meet", part.ended.number, self._number, parcel.specs, call_fields, combiner, meet_arguments)
        return part

    def post(
        self, sends: bool, rank: int, peer: int | None, tag: int, tensor: torch.Tensor, route: Route, joins: bool
    ) -> RankPost:
        """Post one side of a message."""
        # A receiver's tensor is copied into the arena too, since a shorter message must leave the rest of it unchanged.
        parcel = ArenaParcel(self._arena, given=[tensor], got=[] if sends else [tensor], shown=[])
        peer = None if peer is None else int(peer)  # `marshal`, which packs requests, takes no enums or NumPy numbers
        tag = int(tag)
        part = self._begin_part(parcel, is_message=True, peer=peer)
        part_number = part.ended.number
        self._engine.tell("post", part_number, self._number, parcel.specs[0], sends, rank, peer, tag, route, joins)
        return RankPost(part)

    def _begin_part(self, parcel: ArenaParcel, is_message: bool, peer: int | None = None) -> RankPart:
        part = RankPart(self._engine.signal(), parcel, is_message, peer)
        self._engine.begin(part)
        self._engine.tell_place()
        return part


class RankPost:
    """One side of a message."""

    def __init__(self, part: RankPart) -> None:
        self.part = part

    @property
    def peer(self) -> int | None:
        """The group's rank on the other side, once that is known."""
        return self.part.peer


def _name_combine(combine: Callable) -> tuple[str, str | None, int | None]:
    """Return the name, reduction and root of a function of communication/values.py: the wire takes no functions."""
    if not isinstance(combine, partial):
        return combine.__name__, None, None
    by = combine.keywords.get("by")
    return combine.func.__name__, None if by is None else by.name, combine.keywords.get("root")
