"""An exchange, which is a collective or a send/recv pair, and one rank's part in it.

A rank takes part in two steps: it *calls* the exchange, which hands in its tensors, and it *arrives*, at the virtual
time at which its device reaches the exchange (at once on a host; on an accelerator, when its stream has finished
earlier work). Values are copied when the last rank has called, since no rank may read them before `wait`. A collective
begins when the last rank has arrived, and a message begins when both sides have arrived.
"""

import sys
from collections.abc import Callable, Collection, Hashable, Sequence
from dataclasses import dataclass
from typing import Literal

import numpy as np
import torch

from hardware.simulated.engine.activity import Signal
lazy from hardware.simulated.communication.gloo_threads import GlooThreads

_LATEST_FINITE_S = sys.float_info.max

Route = Literal["plain", "host", "pair", "group"]
"""How a message travels. "plain": independently of other messages, as over gloo between CPUs. "host": the same between
GPUs, through their hosts. "pair": on NCCL's communicator of its two ranks. "group": on that of the group's collectives.
A send matches only a receive on the same route."""
OVER_NCCL = ("pair", "group")
type Carry = Callable[[Exchange], None]


class Exchange:
    """One collective or send/recv pair. Each rank has an index in the group (in a message 0 sends and 1 receives).

    Args:
        ranks: the global ranks, by index.
        carry: called with the exchange when all ranks have arrived and all values have been copied.
        is_permutation: whether it is a collective in which each rank sends one message, as around a ring.

    Attributes:
        valued: the signal that happens when all ranks have called and the values have been copied.
        has_values: False if the tensors of one of the ranks are fake, so that nothing is copied.
        is_made_up: whether one of the ranks has sent placeholder values of `twinclock launch --fake`.
        began_s: virtual time at which the last rank arrived; infinite until known.
        number: the exchange's number in the order in which exchanges begin.
        parts: by index, the parts of the ranks that have called.
    """

    def __init__(self, ranks: Sequence[int], carry: Carry, is_permutation: bool = False) -> None:
        self.ranks = ranks
        self._carry = carry
        self.is_permutation = is_permutation
        self.valued = Signal()
        self.began_s = float("inf")
        self.number = -1
        self.has_values = True
        self.is_made_up = False
        self.parts: list[ExchangePart | None] = [None] * len(ranks)
        self._missing = len(ranks)  # the number of ranks that have not arrived
        self._last_s = 0.0  # the latest arrival so far

    def arrived(self, at_s: float) -> None:
        """Count a rank that has arrived at `at_s`."""
        self._missing -= 1
        self._last_s = max(self._last_s, at_s)
        if not self._missing:
            self._begin()

    def moved(self, at_s: float) -> None:
        """Record that the values have been copied."""
        self.valued.happen(at_s)
        self._begin()

    def ended(self, indices: np.ndarray, at_s: float) -> None:
        """Complete the parts of the ranks with these indices at `at_s`."""
        for index in indices.tolist():
            part = self.parts[index]
            assert part is not None
            if not part.ended.happened:  # the part may have been aborted
                part.ended.happen(at_s)

    def missing(self, by_s: float) -> list[int]:
        """Return the global ranks that have not arrived by `by_s`."""
        parts = zip(self.ranks, self.parts, strict=True)
        limit_s = min(by_s, _LATEST_FINITE_S)  # a part that has not arrived has `arrived_s` = inf, which must exceed it
        return [rank for rank, part in parts if part is None or not part.arrived_s <= limit_s]  # also for NaN

    def unended(self) -> list[int]:
        """Return the global ranks whose part has not ended."""
        return [rank for rank, part in zip(self.ranks, self.parts, strict=True) if part and not part.ended.happened]

    def _begin(self) -> None:
        """Begin the transfers if all ranks have arrived and the values have been copied."""
        if not self._missing and self.valued.happened:
            self.began_s = self._last_s
            self._carry(self)


class ExchangePart:
    """One rank's part in an exchange.

    Args:
        name: the name in a timeline, such as "all_reduce" or "send".
        size_bytes: payload that this rank hands in; for a message, the sender's payload on both sides.
        why: returns a text that explains why a part has not ended by a virtual time.
        breaks: returns a pair (time, dead global rank) for each connection that the part may need and that breaks,
            earliest first.
        peer: the global rank on the other side of a message, if known.

    Attributes:
        description: the call, in words.
        lane: exchanges of the same lane run in order on a device: a lane is the stream of an NCCL communicator.
        senders: the only global ranks that can fill a receive from any rank; empty if they are not known.
        watched: the global ranks whose death interrupts the wait for a receive from any rank that is not matched yet.
        joins: whether the part is in one batch with the previous part on its lane, so that both begin together.
        buffered: whether it is a send that later exchanges of its lane do not wait for.
        gives: whether this rank only sends, so that it need not wait for values.
        exchange: None until the other side of a message is known.
        valued: happens when its values have been copied.
        ended: happens when all that it sends and receives has arrived.
        arrived_s: virtual time at which its device reached it; infinite until then.
        call_s, skew_s: the seconds that its rank spent before `arrived_s` in the call, and waiting for slower ranks.
        threads: gloo's threads, one of which must be free to execute it; None if it begins when its device reaches it.
    """

    __slots__ = (
        "_breaks", "_why", "arrived_s", "buffered", "call_s", "description", "ended", "exchange", "gives", "joins",
        "lane", "name", "peer", "route", "senders", "size_bytes", "skew_s", "threads", "valued", "watched",
    )  # fmt: skip

    def __init__(
        self,
        name: str,
        size_bytes: int,
        description: str,
        lane: Hashable,
        why: Callable[[ExchangePart, float], str],
        breaks: Callable[[ExchangePart], list[tuple[float, int]]],
        exchange: Exchange | None = None,
        gives: bool = False,
        peer: int | None = None,
    ) -> None:
        self.name = name
        self.size_bytes = size_bytes
        self.description = description
        self.call_s = 0.0
        self.skew_s = 0.0
        self.lane = lane
        self.exchange = exchange
        self.gives = gives
        self.valued = Signal() if exchange is None else exchange.valued
        self.ended = Signal()
        self.joins = self.buffered = False
        self.route: Route = "plain"
        self.arrived_s = float("inf")
        self.threads: GlooThreads | None = None
        self._why = why
        self._breaks = breaks
        self.peer = peer
        self.senders = frozenset[int]()
        self.watched: Collection[int] = ()

    def waited_for(self) -> str:
        """Describe this part and why it has not ended, for the error message of a rank that waits for it."""
        return ": ".join(filter(None, (self.description, self.why(float("inf")))))

    def why(self, by_s: float) -> str:
        """Return a text that explains why this part has not ended by `by_s`; "" if the reason is unknown."""
        return self._why(self, by_s)

    def breaks(self) -> list[tuple[float, int]]:
        """Return (time, dead rank) for each connection that this part may need and that breaks, earliest first."""
        return self._breaks(self)

    def needs(self, rank: int, by_s: float) -> bool:
        """Return whether this part may still depend on `rank` at `by_s`."""
        if self.exchange is None:  # a message whose other side is not known yet
            if rank in self.watched:
                return True
            if self.senders:  # any of them can fill this receive, so it is lost only when the last of them dies
                dying_senders = [sender for _, sender in self.breaks() if sender in self.senders]  # earliest first
                return len(dying_senders) == len(self.senders) and rank == dying_senders[-1]
        return rank in self.missing(by_s) or (self.exchange is not None and rank in self.exchange.unended())

    def missing(self, by_s: float) -> list[int]:
        """Return the global ranks that should have arrived by `by_s` and have not, as far as they are known."""
        if self.exchange is None:
            return [] if self.peer is None else [self.peer]
        return self.exchange.missing(by_s)

    @property
    def slows_kernels(self) -> bool:
        """Whether the part slows concurrent kernels. Messages do not: between hosts they use two thread blocks."""
        # A permutation is a collective of one message for each rank, so the same holds for it.
        return not (self.is_message or (self.exchange is not None and self.exchange.is_permutation))

    @property
    def is_message(self) -> bool:
        """Whether this part is one side of a message, and not a part in a collective."""
        return self.name in ("send", "receive")

    @property
    def is_from_anyone(self) -> bool:
        """Whether this part is a receive from any rank."""
        return self.name == "receive" and self.peer is None

    @property
    def began_s(self) -> float:
        """Virtual time at which the last participant arrived; infinite until known."""
        return float("inf") if self.exchange is None else self.exchange.began_s

    def begin(self, at_s: float) -> None:
        """Start the operation at `at_s`, when the device reaches it, or later if no gloo thread is free."""
        if self.threads is None:
            self.arrive(at_s)
        else:
            self.threads.take(self, at_s)

    def arrive(self, at_s: float) -> None:
        """Record that the rank has started this part at `at_s`."""
        self.arrived_s = at_s
        if self.exchange is not None:
            self.exchange.arrived(at_s)


@dataclass(eq=False)
class Post:
    """A send or a receive that a rank has posted.

    Args:
        rank: the rank of this side, in the group.
        peer: the rank of the other side; None for a receive from any rank, until a sender is matched.
        place: the line of the user's code that posted it.
    """

    sends: bool
    rank: int
    peer: int | None
    tag: int
    tensor: torch.Tensor
    part: ExchangePart
    place: object

    def matches(self, other: Post) -> bool:
        """Return whether `other` is the opposite side of the same message."""
        if self.sends == other.sends or self.tag != other.tag:
            return False
        return self.peer in (None, other.rank) and other.peer in (None, self.rank)  # None accepts any sender
