"""Matches the collectives of one group's ranks by their order, and computes their values once all ranks have called."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, NoReturn

import numpy as np
import torch

from hardware.simulated.communication.exchange import OVER_NCCL, Exchange, Part, Post, Route
from hardware.simulated.communication.gloo_threads import GlooThreads
from hardware.simulated.communication.mailbox import Mailbox
from hardware.simulated.communication.values import MADE_UP, Call, described, nbytes, unwatched
from harness.core.declarations.headers import get_expected_senders, get_watched_senders
from harness.errors import WorkerFailed, describe_error

if TYPE_CHECKING:
    from hardware.simulated.communication.fabric import Fabric

ROOTED = ("broadcast", "reduce", "gather", "scatter")  # collectives with a root rank
_LISTED = 16  # the most ranks that an error message lists in full


@dataclass(slots=True, eq=False)
class Collective:
    """A collective that some ranks have called, and others not yet.

    Args:
        first: the group rank that has called it first.
        calls: the calls so far, by group rank.
    """

    description: str
    exchange: Exchange
    first: int
    calls: dict[int, Call]


def _tabulate_sent_bytes(calls: dict[int, Call]) -> np.ndarray:
    """Return the bytes between all ranks, shape (ranks, ranks); a rank with one tensor sends it to every rank."""
    rows = [[nbytes(tensor) for tensor in calls[rank].inputs] for rank in sorted(calls)]
    return np.broadcast_to(np.array(rows, np.float64), (len(calls), len(calls)))


class Channel:
    """Matches the calls of one group's ranks.

    Args:
        ranks: global ranks, by rank in the group.

    Attributes:
        members: the gloo threads of each group rank that uses this channel; None for a rank whose device orders its
            collectives.
    """

    def __init__(self, fabric: "Fabric", ranks: Sequence[int]) -> None:
        self.ranks = ranks
        self.members: dict[int, GlooThreads | None] = {}
        self._fabric, self._devices, self.sizing = fabric, np.array(ranks), fabric.sizing
        simulated = fabric.simulated(self._devices)
        self._simulated = [ranks[index] for index in simulated]
        # each rank's index among the simulated ranks
        self._places = {rank: index for index, rank in enumerate(simulated.tolist())}
        self._words = listed(ranks)
        self._group = frozenset(ranks)
        self._collectives: dict[int, Collective] = {}
        self._mailbox = Mailbox(fabric, ranks)

    @property
    def library(self) -> str:
        """Torch's name of the communication library."""
        return self._fabric.protocol.library

    def connect(self) -> None:
        """Create the group's NCCL communicator now, and not at its first use."""
        self._mailbox.connect()

    def fail(self, message: str) -> NoReturn:
        """End the run with an error; see `Engine.fail`."""
        self._fabric.engine.fail(message)

    def meet(
        self,
        number: int,
        rank: int,
        call: Call,
        combine: Callable[[Sequence[Call]], None],
        kind: str,
        payload_bytes: float,
        root: int,
        unequal: bool,
    ) -> Part:
        """Call the group's collective `number` as group rank `rank`. The rank's device reaches it later.

        If another rank has called something else at this number, the run ends.

        Args:
            unequal: whether the parts that a rank sends to the others differ in size.
        """
        engine, fabric, size_bytes = self._fabric.engine, self._fabric, call.sent_bytes
        if fabric.sizing and (size := fabric.sizing(kind, self.ranks, (payload_bytes, size_bytes))):
            (payload_bytes, size_bytes), unequal = size, False
        if kind in ROOTED and len(self._simulated) < len(self.ranks):
            size_bytes = size_bytes * len(self._simulated) // len(self.ranks)  # the ranks that it stands for share it
        if number == 0:
            engine.at(engine.env.now, self.ranks[rank], partial(self._mailbox.join, rank))
        collective = self._collectives.get(number)
        if collective is None or unequal:
            call.place = engine.place()
        if collective is None:
            calls: dict[int, Call] = {}
            parts = partial(_tabulate_sent_bytes, calls) if unequal else call.targets
            carry = fabric.carry(kind, payload_bytes, root, parts, self._devices)
            description = f"{call}, collective {number} of ranks {self._words}"
            exchange = Exchange(self._simulated, carry, call.targets is not None)
            collective = self._collectives[number] = Collective(description, exchange, rank, calls)
        elif not call.agrees(first_call := collective.calls[collective.first]):
            first_rank, this_rank = self.ranks[collective.first], self.ranks[rank]
            engine.fail(
                f"ranks disagree on collective {number} of ranks {self._words}: rank {first_rank} calls {first_call}, rank {this_rank} "
                f"calls {call} (rank {first_rank}{first_call.place}; rank {this_rank}{engine.place()})",
                placed=True,
            )
        collective.calls[rank] = call
        index = self._places[rank]
        part = Part(kind, size_bytes, collective.description, self, fabric.why, fabric.breaks, collective.exchange)
        collective.exchange.parts[index] = part
        if call.operation != "monitored_barrier":  # the calling thread executes a monitored barrier itself
            part.threads = self.members[rank]
        if len(self.ranks) > 1:
            fabric.count_sent(self.ranks[rank], size_bytes, self._group)
        if len(collective.calls) == len(self._simulated):
            del self._collectives[number]
            collective.exchange.has_values = not any(rank_call.is_fake for rank_call in collective.calls.values())
            if collective.exchange.has_values:
                self._combine(collective, combine)
            collective.exchange.moved(engine.env.now)
        return part

    def _combine(self, collective: Collective, combine: Callable[[Sequence[Call]], None]) -> None:
        """Compute and copy the values of a collective."""
        engine = self._fabric.engine
        calls = [collective.calls[rank] for rank in sorted(collective.calls)]
        tensors = [tensor for call in calls for tensor in (*call.inputs, *call.outputs)]
        sent = (tensor for call in calls if call.gives for tensor in call.inputs)
        collective.exchange.is_made_up = any(getattr(tensor, MADE_UP, False) for tensor in sent)
        with torch.no_grad(), engine.uncharged(), unwatched(tensors):
            try:
                combine(calls)
            except WorkerFailed as disagreement:
                engine.fail(str(disagreement), placed=True)
            except Exception as error:
                engine.fail(f"{collective.description} cannot be computed: {describe_error(error)}")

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
        """Post a send or a receive now. Its exchange is created once the other side has been posted too.

        Args:
            joins: whether it is in one batch with the message that this rank has posted before.
            size_bytes: the size with which it is timed; None for the tensor's size.
        """
        fabric, engine, global_peer = self._fabric, self._fabric.engine, None if peer is None else self.ranks[peer]
        peer_name = "anyone" if global_peer is None else engine.named(global_peer)
        name = "send" if sends else "receive"
        description = f"{name} {described(tensor)} {'to' if sends else 'from'} {peer_name}, tag {tag}"
        size_bytes = tensor.nbytes if size_bytes is None else size_bytes
        if sends and global_peer is not None:
            fabric.count_sent(self.ranks[rank], size_bytes, frozenset((self.ranks[rank], global_peer)))
            fabric.host_bytes[self.ranks[rank]] += size_bytes if route == "host" else 0
        lane = self if route == "group" else (self, peer) if route == "pair" else (self, sends, peer)
        part = Part(
            name, size_bytes, description, lane, self._mailbox.why, fabric.breaks, gives=sends, peer=global_peer
        )
        part.route, part.joins = route, joins
        if peer is None:
            part.senders = get_expected_senders(tensor)
            part.watched = get_watched_senders(tensor)
        part.buffered = sends and route in OVER_NCCL and size_bytes <= getattr(fabric.protocol, "buffer_bytes", 0)
        post = Post(sends, rank, peer, tag, tensor, part, engine.place())
        engine.at(engine.current.now(), self.ranks[rank], partial(self._mailbox.put, post))
        return post


def listed(ranks: Sequence[int]) -> str:
    """Format ranks for a message, and abbreviate a long list: "[0, 1, 2, ..., 1023]"."""
    return str(list(ranks)) if len(ranks) <= _LISTED else f"[{', '.join(map(str, ranks[:3]))}, ..., {ranks[-1]}]"
