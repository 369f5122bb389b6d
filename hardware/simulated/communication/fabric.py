"""Connects the ranks of a run: it matches their calls, moves values, and times exchanges over the network.

Once an exchange begins it follows its plan over the network, and ends for a rank when all that this rank sends and
receives has arrived.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from itertools import count
from typing import NoReturn

import numpy as np
import torch

from hardware.periods import SentLog
from hardware.routes import Pairs
from hardware.simulated.communication.exchange import OVER_NCCL, Carry, Exchange, Part, Post, Route
from hardware.simulated.communication.gloo_threads import GlooThreads
from hardware.simulated.communication.host_route import GLOO, HostRoute, after_both
from hardware.simulated.communication.mailbox import Mailbox
from hardware.simulated.communication.plan_cache import PlanCache, Targets
from hardware.simulated.communication.sizing import Sizing
from hardware.simulated.communication.slow_start import SlowStart
from hardware.simulated.communication.values import MADE_UP, Call, described, nbytes, unwatched
from hardware.simulated.engine.engine import Engine
from hardware.simulated.network.base import Network, Wires
from hardware.simulated.network.links import Links
from hardware.simulated.network.plans import Plan
from hardware.simulated.network.protocol import Nccl, Protocol
from hardware.simulated.prediction.collapse.symmetry import HINT, CannotCollapse, Symmetry
from hardware.simulated.prediction.replay.links import ReservedLinks
from harness.core.declarations.headers import get_expected_senders, get_watched_senders
from harness.errors import UserError, WorkerFailed, describe_error

ROOTED = ("broadcast", "reduce", "gather", "scatter")  # collectives with a root rank
_LISTED = 16  # the most ranks that an error message lists in full
GroupKey = tuple[str, tuple[int, ...]]  # torch's name of a group, its global ranks


class Fabric:
    """The connection between the ranks of one run.

    Args:
        symmetry: the symmetry of the ranks, if only the first rank of each class is simulated; None if all are.

    Attributes:
        links: the network links that carry the plans.
        sent_bytes: payload that each rank has handed in for others.
        repeated_bytes: the part of `sent_bytes` that an execution before a restart has counted already.
        sent: the payload by rank and step, for ranks whose steps are counted.
        host_bytes: the part of `sent_bytes` that has passed from a GPU through the host.
        direct_pairs: the ranks whose messages go over NCCL, while others pass through the host; None if there is no
            such choice, as between CPUs and in a user's script.
        sizing: replaces the sizes of exchanges; None if exchanges have the sizes of their tensors.
    """

    def __init__(
        self, engine: Engine, network: Network, protocol: Protocol, num_ranks: int, symmetry: Symmetry | None = None
    ) -> None:
        self.engine, self.protocol, self.symmetry = engine, protocol, symmetry
        self.sent_bytes, self.host_bytes = [0] * num_ranks, [0] * num_ranks
        self.repeated_bytes = [0] * num_ranks
        self.sent = defaultdict[int, SentLog](SentLog)
        self.direct_pairs: Pairs | None = None
        self.has_timeouts = True  # False if ranks may wait for an absent worker, which takes any time
        self.sizing: Sizing | None = None
        self.links: Links | ReservedLinks
        if symmetry is None:
            self.links = Links(network, engine, num_ranks)
        else:
            self.links = ReservedLinks(network, engine, symmetry)
        self.hosts, self._network = network.hosts(num_ranks), network
        self._channels: dict[GroupKey, list[Channel]] = defaultdict(list)
        self._plans = PlanCache(network, num_ranks)
        self._latencies_s: dict[tuple[int, int], float] = {}
        self._numbers = count()

    def channel(self, key: GroupKey, rank: int) -> "Channel":
        """Return the channel of a group for `rank`.

        It is the first channel of this name that the rank does not have yet, so that exchanges of a destroyed group do
        not mix with those of a new group of the same name.
        """
        channels = self._channels[key]
        channel = next((one for one in channels if rank not in one.members), None)
        if channel is None:
            channel = Channel(self, key[1])
            channels.append(channel)
        number = self.protocol.collectives_at_once
        channel.members[rank] = None if number is None else GlooThreads(number)
        return channel

    def count_sent(self, rank: int, size_bytes: int, group: frozenset[int] | None) -> None:
        """Count the payload that a rank contributes; see `SentLog.add`."""
        self.sent_bytes[rank] += size_bytes
        self.sent[rank].add(size_bytes, group)

    def simulated(self, ranks: np.ndarray) -> np.ndarray:
        """Return the simulated ranks of a group, as ranks in the group."""
        return np.arange(len(ranks)) if self.symmetry is None else np.flatnonzero(self.symmetry.classes[ranks] == ranks)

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
        """Return the function that sends an exchange of this kind over the network.

        Args:
            begins: returns the virtual time at which its first bytes may leave.
            through_host: whether it is a message between GPUs over gloo.
        """
        env = self.engine.env

        def carry(exchange: Exchange) -> None:
            exchange.number = next(self._numbers)

            def ended(indices: np.ndarray) -> None:
                if self.engine.deaths and self._dead(exchange.unended(), env.now):
                    return  # dead ranks neither send nor receive
                exchange.ended(indices, env.now)

            if self.sizing is not None and not payload_bytes:  # a `FREE` exchange only synchronizes ranks
                passed = env.timeout(max(0.0, exchange.began_s - env.now))
                passed.callbacks.append(lambda _: ended(np.arange(len(exchange.parts))))
                return
            table = parts() if callable(parts) else parts
            if isinstance(table, np.ndarray) and (table == table[0, 0]).all():
                table = None  # the parts turn out to have equal sizes
            if isinstance(table, np.ndarray) and self.symmetry is not None:
                self.engine.refuse(
                    CannotCollapse(f"collapse: {kind} with parts of different sizes is not modelled: {HINT}")
                )
            plan = self._plans.get(GLOO if through_host else self.protocol, kind, payload_bytes, root, table, devices)

            def begin(_: object = None) -> None:
                (self._begin_through_host if through_host else self._begin)(plan, devices, ended)
                if kind == "message" and self.protocol.buffers(payload_bytes):
                    ended(np.array([0]))  # a buffered send ends at once for the sender

            begin_s = begins(exchange)
            if self._slow_start is not None:
                begin_s += self._slow_start.delay_s(plan, devices)
            if begin_s <= env.now:
                begin()
            else:
                env.timeout(begin_s - env.now).callbacks.append(begin)

        return carry

    def _begin(self, plan: Plan, devices: np.ndarray, ended: Callable[[np.ndarray], None]) -> None:
        try:
            self.links.carry(plan, devices, ended)
        except UserError as refusal:
            self.engine.refuse(refusal)

    def _begin_through_host(self, plan: Plan, devices: np.ndarray, ended: Callable[[np.ndarray], None]) -> None:
        """Send a message through the sockets of its two ranks and, between hosts, over the network as well."""
        if self.hosts[devices[0]] != self.hosts[devices[1]]:
            ended = after_both(ended)
            self._begin(plan, devices, ended)
        self.host_route.links.carry(plan, devices, ended)

    @cached_property
    def host_route(self) -> HostRoute:
        """The route of messages that NCCL cannot carry."""
        assert isinstance(self.protocol, Nccl)
        return HostRoute(self.engine, self.protocol, len(self.sent_bytes))

    def why(self, part: Part, by_s: float) -> str:
        """Return a text that explains why a part has not ended by `by_s`; "" if the reason is unknown."""
        missing = part.missing(by_s)
        anyone = range(len(self.sent_bytes))  # any rank may send to a receive that names no sender
        concerned = missing or (anyone if part.exchange is None else part.exchange.unended())
        if dead := self._dead(concerned, by_s):
            return self._deaths(dead)
        if missing:
            who = f"{self.engine.named(missing[0])} has" if len(missing) == 1 else f"ranks {listed(missing)} have"
            others = self._dead(anyone, by_s)  # the missing ranks may be waiting for these dead ranks
            return f"{who} not come" + (f", and {self._deaths(others)}" if others else "")
        broken = self.links.broken()
        return f"nothing passes link {', '.join(broken)}" if broken else ""

    def breaks(self, part: Part) -> list[tuple[float, int]]:
        """Return the times at which connections break; see `Part.breaks`.

        A receive that names no sender may depend on any rank.
        """
        if not (self.engine.deaths and (self.protocol.notices_deaths or part.route == "host")):  # that route is gloo's
            return []
        known = part.missing(float("inf")) if part.exchange is None else part.exchange.ranks
        me, heard = self.engine.current.rank, known or range(len(self.sent_bytes))
        dying = [rank for rank in heard if rank in self.engine.deaths and rank != me]
        return sorted((self.engine.deaths[rank] + self._latency_s(rank, me), rank) for rank in dying)

    def message_begins_s(self, exchange: Exchange, from_anyone: bool) -> float:
        """Return when the bytes of a message begin to flow."""
        (source, target), (sent, received) = exchange.ranks, exchange.parts
        assert sent is not None and received is not None
        latency_s = self._latency_s(target, source)
        protocol = self.protocol
        if sent.route == "host":
            protocol, latency_s = GLOO, max(latency_s, self.host_route.latency_s)
        return protocol.message_begins_s(sent.arrived_s, received.arrived_s, latency_s, from_anyone)

    def _latency_s(self, source: int, target: int) -> float:
        if (source, target) not in self._latencies_s:
            (links,) = self._wires.route(np.array([source]), np.array([target]))
            latency_s = self._wires.latency_s[links[links >= 0]].sum()
            self._latencies_s[source, target] = 0.0 if source == target else float(latency_s)
        return self._latencies_s[source, target]

    @cached_property
    def _slow_start(self) -> SlowStart | None:
        first_bytes = self.protocol.starts_slowly
        return None if first_bytes is None else SlowStart(first_bytes, self._wires)

    @cached_property
    def _wires(self) -> Wires:
        return self._network.wires(len(self.sent_bytes))

    def _deaths(self, ranks: Sequence[int]) -> str:
        times_s = {rank: self.engine.deaths[rank] - self.engine.origin_s for rank in ranks}
        return ", ".join(f"{self.engine.named(rank)} died at {times_s[rank]:.6g} s" for rank in ranks)

    def _dead(self, ranks: Sequence[int], by_s: float) -> list[int]:
        """Return the ranks in `ranks` that have died by `by_s`."""
        deaths = self.engine.deaths
        return [rank for rank in ranks if rank in deaths and deaths[rank] <= by_s]


@dataclass(slots=True, eq=False)
class _Meeting:
    description: str
    exchange: Exchange
    first: int
    calls: dict[int, Call]


def _parts(calls: dict[int, Call]) -> np.ndarray:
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

    def __init__(self, fabric: Fabric, ranks: Sequence[int]) -> None:
        self.ranks = ranks
        self.members: dict[int, GlooThreads | None] = {}
        self._fabric, self._devices, self.sizing = fabric, np.array(ranks), fabric.sizing
        simulated = fabric.simulated(self._devices)
        self._simulated = [ranks[index] for index in simulated]
        self._places = {
            rank: place for place, rank in enumerate(simulated.tolist())
        }  # each rank's index among the simulated ranks
        self._words = listed(ranks)
        self._group = frozenset(ranks)
        self._meetings: dict[int, _Meeting] = {}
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
            if kind != "broadcast" or root not in self._places:  # in a broadcast all ranks hold equal tensors
                engine.refuse(
                    CannotCollapse(f"collapse: {call} has a root, which differs from the other ranks: {HINT}")
                )
            size_bytes = size_bytes * len(self._simulated) // len(self.ranks)  # the root's class counts it together
        if number == 0:
            engine.at(engine.env.now, self.ranks[rank], partial(self._mailbox.join, rank))
        meeting = self._meetings.get(number)
        if meeting is None or unequal:
            call.place = engine.place()
        if meeting is None:
            calls: dict[int, Call] = {}
            parts = partial(_parts, calls) if unequal else call.targets
            carry = fabric.carry(kind, payload_bytes, root, parts, self._devices)
            words = f"{call}, collective {number} of ranks {self._words}"
            exchange = Exchange(self._simulated, carry, call.targets is not None)
            meeting = self._meetings[number] = _Meeting(words, exchange, rank, calls)
        elif not call.agrees(first := meeting.calls[meeting.first]):
            one, other = self.ranks[meeting.first], self.ranks[rank]
            engine.fail(
                f"ranks disagree on collective {number} of ranks {self._words}: rank {one} calls {first}, rank {other} "
                f"calls {call} (rank {one}{first.place}; rank {other}{engine.place()})",
                placed=True,
            )
        meeting.calls[rank] = call
        place = self._places[rank]
        part = Part(kind, size_bytes, meeting.description, self, fabric.why, fabric.breaks, meeting.exchange)
        meeting.exchange.parts[place] = part
        if call.operation != "monitored_barrier":  # the calling thread executes a monitored barrier itself
            part.threads = self.members[rank]
        if len(self.ranks) > 1:
            fabric.count_sent(self.ranks[rank], size_bytes, self._group)
        if len(meeting.calls) == len(self._simulated):
            del self._meetings[number]
            meeting.exchange.has_values = not any(each.is_fake for each in meeting.calls.values())
            if meeting.exchange.has_values:
                self._combine(meeting, combine)
            meeting.exchange.moved(engine.env.now)
        return part

    def _combine(self, meeting: _Meeting, combine: Callable[[Sequence[Call]], None]) -> None:
        """Compute and copy the values of a collective."""
        engine = self._fabric.engine
        if self._fabric.symmetry is not None and any(call.inputs or call.outputs for call in meeting.calls.values()):
            what = f"{meeting.description} needs values of ranks that are not simulated"
            engine.refuse(CannotCollapse(f"collapse: {what}: {HINT}, or let its tensors be fake"))
        calls = [meeting.calls[i] for i in sorted(meeting.calls)]
        tensors = [tensor for call in calls for tensor in (*call.inputs, *call.outputs)]
        sent = (tensor for call in calls if call.gives for tensor in call.inputs)
        meeting.exchange.is_made_up = any(getattr(tensor, MADE_UP, False) for tensor in sent)
        with torch.no_grad(), engine.uncharged(), unwatched(tensors):
            try:
                combine(calls)
            except WorkerFailed as disagreement:
                engine.fail(str(disagreement), placed=True)
            except Exception as error:
                engine.fail(f"{meeting.description} cannot be computed: {describe_error(error)}")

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
        fabric, engine, device = self._fabric, self._fabric.engine, None if peer is None else self.ranks[peer]
        if fabric.symmetry is not None and peer not in self._places:
            whom = "anyone" if peer is None else f"rank {device}, which is not simulated"
            engine.refuse(CannotCollapse(f"collapse: rank {self.ranks[rank]} exchanges messages with {whom}: {HINT}"))
        other = "anyone" if device is None else engine.named(device)
        name = "send" if sends else "receive"
        words = f"{name} {described(tensor)} {'to' if sends else 'from'} {other}, tag {tag}"
        size_bytes = tensor.nbytes if size_bytes is None else size_bytes
        if sends and device is not None:
            fabric.count_sent(self.ranks[rank], size_bytes, frozenset((self.ranks[rank], device)))
            fabric.host_bytes[self.ranks[rank]] += size_bytes if route == "host" else 0
        lane = self if route == "group" else (self, peer) if route == "pair" else (self, sends, peer)
        part = Part(name, size_bytes, words, lane, self._mailbox.why, fabric.breaks, gives=sends, peer=device)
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
