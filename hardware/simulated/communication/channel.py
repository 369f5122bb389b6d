"""Matches the collectives of one group's ranks by their order, and computes their values once all ranks have called.

Here `rank` is a rank in the group, and `ranks[rank]` is its global rank. Sends and receives are matched in mailbox.py.
"""

from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NoReturn

import numpy as np
import torch

from hardware.simulated.communication.exchange import OVER_NCCL, Exchange, ExchangePart, Post, Route
from hardware.simulated.communication.gloo_threads import GlooThreads
from hardware.simulated.communication.mailbox import Mailbox
from hardware.simulated.communication.values import MADE_UP, RankCall, described, nbytes, unwatched
from harness.core.declarations.headers import get_expected_senders, get_watched_senders
from harness.errors import WorkerFailed, describe_error
lazy from hardware.simulated.communication.fabric import Fabric

ROOTED = ("broadcast", "reduce", "gather", "scatter")  # collectives with a root rank
_LISTED = 16  # the most ranks that an error message lists in full


@dataclass(slots=True, eq=False)
class PendingCollective:
    """A collective that some ranks have called, and others not yet.

    Args:
        first: the group rank that has called it first.
        calls: the calls so far, by group rank.
        sent_bytes: for unequal parts, the bytes of each rank's tensors, once all ranks have called; else None.
    """

    description: str
    exchange: Exchange
    first: int
    calls: dict[int, RankCall]
    sent_bytes: list[list[int]] | None = None


def _tabulate_sent_bytes(rows: list[list[int]]) -> np.ndarray:
    """Return the bytes between all ranks, shape (ranks, ranks); a rank with one tensor sends it to every rank."""
    return np.broadcast_to(np.array(rows, np.float64), (len(rows), len(rows)))


class Channel:
    """Matches the calls of one group's ranks.

    Attributes:
        members: the gloo threads of each group rank that uses this channel; None for a rank whose device orders its
            collectives.
    """

    def __init__(self, fabric: Fabric, ranks: Sequence[int]) -> None:
        self.ranks = ranks
        self.members: dict[int, GlooThreads | None] = {}
        self.sizing = fabric.sizing  # `MessagePoster` reads it here
        self._fabric = fabric
        self._devices = np.array(ranks)
        # A collapsed prediction simulates only some ranks, which stand for all. Other runs simulate every rank.
        simulated = fabric.simulated(self._devices)
        self._simulated = [ranks[rank] for rank in simulated]  # their global ranks
        self._places = {rank: index for index, rank in enumerate(simulated.tolist())}  # their indices in an exchange
        self._words = listed(ranks)  # the ranks as error messages show them
        self._group = frozenset(ranks)
        self._collectives: dict[int, PendingCollective] = {}  # by number, those that some rank has yet to call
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
        call: RankCall,
        combine: Callable[[Sequence[RankCall]], None],
        kind: str,
        payload_bytes: float,
        root: int,
        unequal: bool,
    ) -> ExchangePart:
        """Record a rank's call of a collective, and return the rank's part in it, which its device starts later.

        Args:
            number: how many collectives the rank has called in this group before.
            combine: writes the results into the tensors of all ranks' calls.
            kind, payload_bytes, root: determine the plan of the transfers; see `Protocol.plan`.
            unequal: whether the parts that a rank sends to the others differ in size.
        """
        fabric = self._fabric
        engine = fabric.engine
        global_rank = self.ranks[rank]

        # Find the sizes with which the call is timed and counted.
        size_bytes = call.sent_bytes
        if fabric.sizing and (new_sizes := fabric.sizing(kind, self.ranks, (payload_bytes, size_bytes))):
            payload_bytes, size_bytes = new_sizes
            unequal = False
        if kind in ROOTED and len(self._simulated) < len(self.ranks):
            # In a collapsed prediction the root also stands for ranks that are no roots. So count their mean bytes.
            size_bytes = size_bytes * len(self._simulated) // len(self.ranks)

        if number == 0:  # NCCL creates the group's communicator once all ranks have used it
            engine.at(engine.env.now, global_rank, partial(self._mailbox.join, rank))

        # The first rank to call creates the collective. All later ranks must make the same call.
        collective = self._collectives.get(number)
        if collective is None or unequal:  # an error may have to name the line of this call later
            call.place = engine.place()
        if collective is None:
            # Unequal sizes are known only when all ranks have called: `_complete` then fills the list, and the plan
            # reads it. The exchange must not hold the calls instead, as their tensors would stay in counted memory.
            sent_bytes: list[list[int]] | None = [] if unequal else None
            who_sends_what = call.targets if sent_bytes is None else partial(_tabulate_sent_bytes, sent_bytes)
            carry = fabric.carry(kind, payload_bytes, root, who_sends_what, self._devices)
            description = f"{call}, collective {number} of ranks {self._words}"
            exchange = Exchange(self._simulated, carry, is_permutation=call.targets is not None)
            collective = self._collectives[number] = PendingCollective(description, exchange, rank, {}, sent_bytes)
        elif not call.agrees(collective.calls[collective.first]):
            first_rank = self.ranks[collective.first]
            first_call = collective.calls[collective.first]
            engine.fail(
                f"ranks disagree on collective {number} of ranks {self._words}: "
                f"rank {first_rank} calls {first_call}, rank {global_rank} calls {call} "
                f"(rank {first_rank}{first_call.place}; rank {global_rank}{engine.place()})",
                placed=True,
            )

        # Add this rank's part. Its lane is this channel, since an accelerator runs a group's collectives in order.
        collective.calls[rank] = call
        exchange = collective.exchange
        part = ExchangePart(kind, size_bytes, collective.description, self, fabric.why, fabric.breaks, exchange)
        exchange.parts[self._places[rank]] = part
        # The calling thread executes a monitored barrier itself, and needs none of gloo's threads.
        part.threads = None if call.operation == "monitored_barrier" else self.members[rank]
        if len(self.ranks) > 1:
            fabric.count_sent(global_rank, size_bytes, self._group)

        if len(collective.calls) == len(self._simulated):
            del self._collectives[number]
            self._complete(collective, combine)
        return part

    def _complete(self, collective: PendingCollective, combine: Callable[[Sequence[RankCall]], None]) -> None:
        """Compute the values for all ranks, and tell the exchange. The last rank to call a collective does this."""
        exchange = collective.exchange
        exchange.has_values = not any(call.is_fake for call in collective.calls.values())
        if exchange.has_values:
            self._combine(collective, combine)
        if collective.sent_bytes is not None:
            for sender in sorted(collective.calls):
                collective.sent_bytes.append([nbytes(tensor) for tensor in collective.calls[sender].inputs])
        exchange.moved(self._fabric.engine.env.now)

    def _combine(self, collective: PendingCollective, combine: Callable[[Sequence[RankCall]], None]) -> None:
        """Compute the results of a collective into the tensors of all ranks, at no cost in virtual time."""
        engine = self._fabric.engine
        calls = [collective.calls[rank] for rank in sorted(collective.calls)]
        tensors: list[torch.Tensor] = []
        sent: list[torch.Tensor] = []
        for call in calls:
            tensors += [*call.inputs, *call.outputs]
            if call.gives:
                sent += call.inputs
        collective.exchange.is_made_up = any(getattr(tensor, MADE_UP, False) for tensor in sent)
        with torch.no_grad(), engine.uncharged(), unwatched(tensors):
            try:
                combine(calls)
            except WorkerFailed as disagreement:  # its message names the lines of both calls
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
            peer: the group rank on the other side; None for a receive from any rank.
            joins: whether it is in one batch with the message that this rank has posted before.
            size_bytes: the size with which it is timed; None for the tensor's size.
        """
        fabric = self._fabric
        engine = fabric.engine
        global_rank = self.ranks[rank]
        global_peer = None if peer is None else self.ranks[peer]
        peer_name = "anyone" if global_peer is None else engine.named(global_peer)
        name = "send" if sends else "receive"
        description = f"{name} {described(tensor)} {'to' if sends else 'from'} {peer_name}, tag {tag}"
        size_bytes = tensor.nbytes if size_bytes is None else size_bytes
        if sends and global_peer is not None:
            fabric.count_sent(global_rank, size_bytes, frozenset((global_rank, global_peer)))
            fabric.host_bytes[global_rank] += size_bytes if route == "host" else 0

        # Choose the lane. An accelerator runs the exchanges of one lane in order.
        if route == "group":  # the message shares NCCL's communicator with the group's collectives
            lane: Hashable = self
        elif route == "pair":  # both directions share the communicator of the two ranks
            lane = self, peer
        else:
            lane = self, sends, peer

        explain = self._mailbox.why
        part = ExchangePart(name, size_bytes, description, lane, explain, fabric.breaks, gives=sends, peer=global_peer)
        part.route = route
        part.joins = joins
        part.buffered = sends and route in OVER_NCCL and size_bytes <= getattr(fabric.protocol, "buffer_bytes", 0)
        if peer is None:  # these decide whose death interrupts a receive from any rank
            part.senders = get_expected_senders(tensor)
            part.watched = get_watched_senders(tensor)

        # The rank computes ahead of SimPy's clock, so the mailbox gets the post when that clock has caught up.
        post = Post(sends, rank, peer, tag, tensor, part, engine.place())
        engine.at(engine.current.now(), global_rank, partial(self._mailbox.put, post))
        return post


def listed(ranks: Sequence[int]) -> str:
    """Format ranks for a message, and abbreviate a long list: "[0, 1, 2, ..., 1023]"."""
    return str(list(ranks)) if len(ranks) <= _LISTED else f"[{', '.join(map(str, ranks[:3]))}, ..., {ranks[-1]}]"
