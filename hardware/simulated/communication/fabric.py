"""Connects the ranks of a run: it gives each group a `Channel`, and times their exchanges over the network.

Once an exchange begins it follows its plan over the network, and ends for a rank when all that this rank sends and
receives has arrived.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import cached_property
from itertools import count

import numpy as np

from hardware.periods import SentLog
from hardware.routes import Pairs
from hardware.simulated.communication.channel import Channel, listed
from hardware.simulated.communication.exchange import Carry, Exchange, ExchangePart
from hardware.simulated.communication.gloo_threads import GlooThreads
from hardware.simulated.communication.plan_cache import PlanCache, Targets
from hardware.simulated.communication.push_queue import PushQueue
from hardware.simulated.communication.sizing import Sizing
from hardware.simulated.communication.slow_start import SlowStart
from hardware.simulated.engine.engine import Engine
from hardware.simulated.network.base import Network, Wires
from hardware.simulated.network.gloo import Gloo
from hardware.simulated.network.links import AnyLinks, LinkTraffic, SharedLinks
from hardware.simulated.network.nccl import Nccl
from hardware.simulated.network.plans import Plan
from hardware.simulated.network.protocol import Protocol
from hardware.simulated.network.topologies import Switch
from harness.errors import UserError

GroupKey = tuple[str, tuple[int, ...]]  # torch's name of a group, its global ranks
# The protocol of messages on a `HostRoute`. It adds no overheads to the latency and bandwidth of the links.
_GLOO = Gloo({}, segment_bytes=2**20, segments=2, in_flight=2, setup_s=0.0, overhead_s=0.0, efficiency=1.0)


class Fabric:
    """The connection between the ranks of one run.

    Args:
        links: the links that carry the plans; None for those of `network`.

    Attributes:
        sent_bytes: payload that each rank has handed in for others.
        repeated_bytes: the part of `sent_bytes` that an execution before a restart has counted already.
        sent: the payload by rank and step, for ranks whose steps are counted.
        group_sizes: the numbers of ranks that have taken part in one exchange.
        host_bytes: the part of `sent_bytes` that has passed from a GPU through the host.
        direct_pairs: the pairs of ranks whose messages go over NCCL, while others pass through the host; None if there
            is no such choice, as between CPUs and in a user's script.
        sizing: replaces the sizes of exchanges; None if exchanges have the sizes of their tensors.
    """

    def __init__(
        self, engine: Engine, network: Network, protocol: Protocol, num_ranks: int, *, links: AnyLinks | None = None
    ) -> None:
        self.engine = engine
        self.protocol = protocol
        self.sent_bytes = [0] * num_ranks
        self.host_bytes = [0] * num_ranks
        self.repeated_bytes = [0] * num_ranks
        self.sent = defaultdict[int, SentLog](SentLog)
        self.group_sizes: set[int] = set()
        self.direct_pairs: Pairs | None = None
        self.has_timeouts = True  # False if ranks may have to wait for an absent worker for any length of time
        self.sizing: Sizing | None = None
        self.links: AnyLinks = SharedLinks(network, engine, num_ranks) if links is None else links
        self.hosts = network.hosts(num_ranks)
        self._network = network
        self._channels: dict[GroupKey, list[Channel]] = defaultdict(list)
        self._plans = PlanCache(network, num_ranks)
        self._latencies_s: dict[tuple[int, int], float] = {}
        self._pushes: PushQueue | None = None  # set by `queue_pushes` if the run has asynchronous servers
        self._numbers = count()  # numbers the exchanges as they begin

    def channel(self, key: GroupKey, rank: int) -> Channel:
        """Return the channel of a group for `rank`.

        It is the first channel of this name that the rank does not have yet, so that exchanges of a destroyed group do
        not mix with those of a new group of the same name.
        """
        channels = self._channels[key]
        channel = next((candidate for candidate in channels if rank not in candidate.members), None)
        if channel is None:
            channel = self._make_channel(key[1])
            channels.append(channel)
        num_threads = self.protocol.collectives_at_once
        channel.members[rank] = None if num_threads is None else GlooThreads(num_threads)
        return channel

    def _make_channel(self, ranks: Sequence[int]) -> Channel:
        return Channel(self, ranks)

    def count_sent(self, rank: int, size_bytes: int, group: frozenset[int] | None) -> None:
        """Count the payload that a rank contributes; see `SentLog.add`."""
        self.sent_bytes[rank] += size_bytes
        self.sent[rank].add(size_bytes, group)
        self.group_sizes.add(len(group or ()))

    def simulated(self, ranks: np.ndarray) -> np.ndarray:
        """Return the simulated ranks of a group, as ranks in the group. This class simulates all of them."""
        return np.arange(len(ranks))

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
        """Return the function that sends an exchange over the network, which the exchange calls when it begins.

        Args:
            parts: a function that returns the bytes between all ranks, or each rank's one target; None for equal parts.
            devices: the global ranks that take part.
            begins: returns the virtual time at which its first bytes may leave.
            through_host: whether it is a message between GPUs over gloo.
        """
        env = self.engine.env

        def carry(exchange: Exchange) -> None:
            exchange.number = next(self._numbers)

            def ended(indices: np.ndarray) -> None:
                """End the parts with these indices now. The links call this as the ranks' transfers finish."""
                if self.engine.deaths and self._list_dead(exchange.unended(), env.now):
                    return  # dead ranks neither send nor receive
                exchange.ended(indices, env.now)

            if self.sizing is not None and not payload_bytes:  # a `FREE` exchange only synchronizes ranks
                timeout = env.timeout(max(0.0, exchange.began_s - env.now))
                timeout.callbacks.append(lambda _: ended(np.arange(len(exchange.parts))))
                return

            # Find the plan of the transfers.
            table = parts() if callable(parts) else parts
            if isinstance(table, np.ndarray) and (table == table[0, 0]).all():
                table = None  # the parts turn out to have equal sizes
            plan = self._plans.get(_GLOO if through_host else self.protocol, kind, payload_bytes, root, table, devices)

            def begin(_: object = None) -> None:  # as a callback of SimPy it gets the event
                begin_plan = self._begin_through_host if through_host else self._begin
                begin_plan(plan, devices, ended)
                if kind == "message" and self.protocol.buffers(payload_bytes):
                    ended(np.array([0]))  # a buffered send ends at once for the sender

            # Begin the plan as soon as its first bytes may leave.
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
            ended = _after_both(ended)
            self._begin(plan, devices, ended)
        self.host_route.links.carry(plan, devices, ended)

    @cached_property
    def host_route(self) -> HostRoute:
        """The route of messages that NCCL cannot carry."""
        assert isinstance(self.protocol, Nccl)
        return HostRoute(self.engine, self.protocol, len(self.sent_bytes))

    def why(self, part: ExchangePart, by_s: float) -> str:
        """Return a text that explains why a part has not ended by `by_s`; "" if the reason is unknown."""
        missing = part.missing(by_s)
        anyone = range(len(self.sent_bytes))  # any rank may send to a receive that names no sender
        concerned = missing or (anyone if part.exchange is None else part.exchange.unended())  # whom it waits for
        if dead := self._list_dead(concerned, by_s):
            return self._describe_deaths(dead)
        if missing:
            subject = f"{self.engine.named(missing[0])} has" if len(missing) == 1 else f"ranks {listed(missing)} have"
            dead_elsewhere = self._list_dead(anyone, by_s)  # the missing ranks may be waiting for these dead ranks
            return f"{subject} not come" + (f", and {self._describe_deaths(dead_elsewhere)}" if dead_elsewhere else "")
        broken = self.links.broken()
        return f"nothing passes link {', '.join(broken)}" if broken else ""

    def breaks(self, part: ExchangePart) -> list[tuple[float, int]]:
        """Return when the current rank learns of each death that may concern a part; see `ExchangePart.breaks`."""
        deaths = self.engine.deaths
        if not (deaths and (self.protocol.notices_deaths or part.route == "host")):  # gloo carries the route "host"
            return []
        participants = part.missing(float("inf")) if part.exchange is None else part.exchange.ranks
        peers = participants or range(len(self.sent_bytes))  # a receive that names no sender may depend on any rank
        this_rank = self.engine.current.rank
        dying = [rank for rank in peers if rank in deaths and rank != this_rank]
        return sorted((deaths[rank] + self._latency_s(rank, this_rank), rank) for rank in dying)

    def message_begins_s(self, exchange: Exchange, from_anyone: bool) -> float:
        """Return when the bytes of a message begin to flow."""
        source, target = exchange.ranks
        sent, received = exchange.parts
        assert sent is not None and received is not None
        latency_s = self._latency_s(target, source)
        protocol = self.protocol
        if sent.route == "host":
            protocol = _GLOO
            latency_s = max(latency_s, self.host_route.latency_s)
        begins_s = protocol.message_begins_s(sent.arrived_s, received.arrived_s, latency_s, from_anyone)
        if self._pushes is not None and target in self._pushes.servers:
            begins_s += self._pushes.take_turn(source, target, sent.size_bytes, exchange.began_s, self.engine.origin_s)
        return begins_s

    def queue_pushes(self, servers: range) -> None:
        """Let the messages to these servers begin one after the other; see `PushQueue`."""
        self._pushes = PushQueue(self._network, len(self.sent_bytes), servers) if servers else None

    def _latency_s(self, source: int, target: int) -> float:
        """Return the latency of the route from one rank to another."""
        if (source, target) not in self._latencies_s:
            (links,) = self._wires.route(np.array([source]), np.array([target]))
            latency_s = self._wires.latency_s[links[links >= 0]].sum()  # short routes are padded with -1
            self._latencies_s[source, target] = 0.0 if source == target else float(latency_s)
        return self._latencies_s[source, target]

    @cached_property
    def _slow_start(self) -> SlowStart | None:
        first_bytes = self.protocol.starts_slowly
        return None if first_bytes is None else SlowStart(first_bytes, self._wires)

    @cached_property
    def _wires(self) -> Wires:
        return self._network.wires(len(self.sent_bytes))

    def _describe_deaths(self, ranks: Sequence[int]) -> str:
        times_s = {rank: self.engine.deaths[rank] - self.engine.origin_s for rank in ranks}
        return ", ".join(f"{self.engine.named(rank)} died at {times_s[rank]:.6g} s" for rank in ranks)

    def _list_dead(self, ranks: Sequence[int], by_s: float) -> list[int]:
        """Return the ranks in `ranks` that have died by `by_s`."""
        deaths = self.engine.deaths
        return [rank for rank in ranks if rank in deaths and deaths[rank] <= by_s]


class HostRoute:
    """The links of messages between GPUs that pass through their hosts, over gloo. The devices charge the copies.

    One core serves a rank's sockets, which limits the rank's send and receive rates.

    Attributes:
        latency_s: the latency between the sockets of two ranks.
        links: the link of each rank in each direction.
    """

    def __init__(self, engine: Engine, protocol: Nccl, num_ranks: int) -> None:
        self.latency_s = protocol.host_latency_s
        self.links = SharedLinks(Switch({}, {}, self.latency_s, protocol.host_bytes_per_s), engine, num_ranks)

    def traffic(self) -> dict[str, LinkTraffic]:
        """Return what each link has carried, by names such as `gloo3.up`."""
        return {name.replace("host", "gloo"): traffic for name, traffic in self.links.traffic().items()}


def _after_both(ended: Callable[[np.ndarray], None]) -> Callable[[np.ndarray], None]:
    """Return a callback for the two transfers of a message, which ends a side once both transfers have ended there."""
    counts = np.zeros(2, np.int64)  # the transfers that have ended for the sender and for the receiver

    def count(sides: np.ndarray) -> None:
        counts[sides] += 1
        ended(sides[counts[sides] == 2])

    return count
