"""Matches the sends and receives of one group, and explains why a message does not arrive."""

from collections import defaultdict
from collections.abc import Sequence
from functools import lru_cache, partial

import numpy as np
import torch

from hardware.simulated.communication.exchange import OVER_NCCL, Carry, Exchange, ExchangePart, Post, Route
from hardware.simulated.communication.values import MADE_UP, described, is_fake, unwatched
from hardware.simulated.engine.activity import Signal
from harness.core.declarations.headers import announce, announced
from harness.errors import WorkerFailed
lazy from hardware.simulated.communication.fabric import Fabric

QUEUED = "NCCL runs messages in the order of their calls: put those that cross into one batch_isend_irecv"
MIXED = "NCCL does not match a message of batch_isend_irecv with a single one: batch both sides, or neither"
UNCONNECTED = "all ranks must take part in the first call of an NCCL group: call a barrier before batch_isend_irecv"


class Mailbox:
    """Holds the sends and receives of one group that are not matched yet."""

    def __init__(self, fabric: Fabric, ranks: Sequence[int]) -> None:
        self._fabric = fabric
        self._ranks = ranks  # global ranks, by rank in the group
        self._sends = defaultdict[int | None, list[Post]](list)  # keyed by the receiver, like the receives
        self._receives = defaultdict[int | None, list[Post]](list)
        self._joined = set[int]()  # the ranks that have used the group's NCCL communicator
        self._connected = Signal()  # happens when that communicator is created; messages on it wait for this
        self._carry = lru_cache(4096)(self._make_carry)  # cached, since programs send equal messages again and again

    def join(self, rank: int) -> None:
        """Record that a rank has used the group's communicator. NCCL creates it once all ranks have used it."""
        if not self._connected.happened:
            self._joined.add(rank)
            if len(self._joined) == len(self._ranks):
                self.connect()

    def connect(self) -> None:
        """Create the group's communicator now."""
        self._connected.happen(self._fabric.engine.env.now)

    def put(self, post: Post) -> None:
        """Add a send or a receive, and begin the message if its other side has been posted."""
        if post.part.route == "group":
            self.join(post.rank)
            self._connected.then(partial(self._match, post))
        else:
            self._match(post)

    def why(self, part: ExchangePart, by_s: float) -> str:
        """Return why a message has not ended by `by_s`, with the NCCL rule that blocks it, if there is one."""
        why = self._fabric.why(part, by_s)
        rule = self._find_broken_rule(part, by_s) if part.route in OVER_NCCL and not self._fabric.engine.deaths else ""
        return f"{why} ({rule})" if rule else why

    def _find_broken_rule(self, part: ExchangePart, by_s: float) -> str:
        """Return the text of the NCCL rule that keeps a message from ending; "" if none applies."""
        if part.exchange is not None:
            return QUEUED if part.missing(by_s) else ""
        posts = [post for queue in (*self._sends.values(), *self._receives.values()) for post in queue]
        unmatched = next((post for post in posts if post.part is part), None)
        if unmatched is None:  # its post is in no queue while `put` waits for the group's communicator
            return "" if self._connected.happened else UNCONNECTED
        return MIXED if any(map(unmatched.matches, posts)) else ""  # on the same route the two would have been paired

    def _get_queues(self, post: Post) -> tuple[list[Post], list[Post]]:
        """Return the two queues of unmatched posts for this receiver: the post's own side, then the opposite side."""
        if post.sends:
            return self._sends[post.peer], self._receives[post.peer]
        return self._receives[post.rank], self._sends[post.rank]

    def _fits(self, sent: torch.Tensor, buffer: torch.Tensor, route: Route) -> bool:
        """Return whether a buffer can receive a message: over gloo it may be larger than the message."""
        if sent.dtype == buffer.dtype and sent.shape == buffer.shape:
            return True
        shorter = sent.dtype == buffer.dtype and sent.numel() < buffer.numel() and buffer.is_contiguous()
        return shorter and (route == "host" or self._fabric.protocol.library == "gloo")

    def _make_carry(self, source: int, target: int, size_bytes: int, from_anyone: bool, through_host: bool) -> Carry:
        """Return the function that sends such a message over the network once both sides have arrived."""
        begins = partial(self._fabric.message_begins_s, from_anyone=from_anyone)
        devices = np.array([source, target])
        return self._fabric.carry(
            "message", size_bytes, root=0, parts=None, devices=devices, begins=begins, through_host=through_host
        )

    def _is_alive(self, post: Post) -> bool:
        engine = self._fabric.engine
        return engine.env.now < engine.deaths.get(self._ranks[post.rank], float("inf"))

    def _match(self, post: Post) -> None:
        """Queue a post or, if its other side is queued, copy the values and create the exchange of the two."""
        route = post.part.route
        own_queue, opposite_queue = self._get_queues(post)
        if self._fabric.engine.deaths:  # what a dead rank has posted can never be carried
            opposite_queue[:] = filter(self._is_alive, opposite_queue)
        opposite = next((other for other in opposite_queue if post.matches(other) and other.part.route == route), None)
        if opposite is None:
            own_queue.append(post)
            return
        opposite_queue.remove(opposite)
        sender, receiver = (post, opposite) if post.sends else (opposite, post)
        source = self._ranks[sender.rank]
        target = self._ranks[receiver.rank]
        if not self._fits(sender.tensor, receiver.tensor, route):
            sender_name, receiver_name = map(self._fabric.engine.named, (source, target))
            raise WorkerFailed(
                f"ranks disagree on a message, tag {post.tag}: {sender_name} sends {described(sender.tensor)}, "
                f"{receiver_name} receives {described(receiver.tensor)} "
                f"({sender_name}{sender.place}; {receiver_name}{receiver.place})"
            )
        has_values = not (is_fake(sender.tensor) or is_fake(receiver.tensor))
        if has_values:
            with unwatched((sender.tensor, receiver.tensor)):
                buffer = receiver.tensor.data  # autograd does not track writes to `.data`
                if buffer.shape != sender.tensor.shape:  # a shorter message fills the beginning of the buffer
                    buffer = buffer.view(-1)[: sender.tensor.numel()].view(sender.tensor.shape)
                buffer.copy_(sender.tensor)
        else:
            announce(receiver.tensor, *announced(sender.tensor))  # a fake tensor passes on only its attached numbers
        from_anyone = receiver.peer is None
        receiver.peer = sender.rank
        carry = self._carry(source, target, sender.part.size_bytes, from_anyone, through_host=(route == "host"))
        exchange = Exchange((source, target), carry)
        exchange.has_values = has_values
        exchange.is_made_up = getattr(sender.tensor, MADE_UP, False)
        for index, part in enumerate((sender.part, receiver.part)):
            exchange.parts[index] = part
            part.exchange = exchange
            if part.arrived_s < float("inf"):  # its device reached it before the exchange existed
                exchange.arrived(part.arrived_s)
        now_s = self._fabric.engine.env.now
        exchange.moved(now_s)
        for part in (sender.part, receiver.part):
            part.valued.happen(now_s)
