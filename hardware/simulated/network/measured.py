"""Makes plans that take as long as the collectives that a user has measured on a cluster.

A measured collective becomes a fixed latency and one step, in which the ranks send all their bytes. The step's
efficiency is chosen so that the measured group takes the measured time. It still uses the network's links, so that
concurrent exchanges share them. Across hosts, all of the time is put down to the links between them.

- Times are interpolated linearly between sizes. Beyond the largest size, its rate holds.
- Rates are interpolated between the logarithms of the numbers of ranks, which are the length of a ring. Beyond them,
  the nearest one holds.
- A group with some of the measured GPUs of each host has the efficiency of the measured group at equal bytes per GPU.
- All-reduce, all-gather and reduce-scatter stand in for each other, at equal bus bandwidth. Other exchanges keep their
  modelled plans, with at most the best efficiency of these three.
- Measurements inside one host say nothing about groups across hosts, and the reverse.

A stand-in can be off by a factor of two, and the rate at the end of a short table by more. So a run lists the tests
that it lacks.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property

import numpy as np

from hardware.simulated.network import plans, rails
from hardware.simulated.network.base import Network, Wires
from hardware.simulated.network.plans import Plan, TransferStep

RINGS = ("all_gather", "reduce_scatter", "all_reduce")  # the kinds that stand in for each other, the preferred first
KINDS = (*RINGS, "all_to_all")
MESSAGE = "message"
TESTS = {kind: f"{kind}_perf" for kind in RINGS} | {"all_to_all": "alltoall_perf", MESSAGE: "sendrecv_perf"}
MISSING_TESTS = "measured/missing_tests"  # the key of a run's summary
_SATURATED_BYTES = 2**28  # the rate of a table that reaches this size is trusted for all larger ones
_SMALL_BYTES = 2**16  # the time of a collective up to this size is nearly all latency
_LATENCY_FRAC = 0.9  # the part of the shortest time that counts as latency; the rest keeps efficiencies finite


@dataclass(frozen=True)
class Timings:
    """The measured times of one kind of collective in one group of GPUs.

    Args:
        sizes_bytes: the full payloads, in ascending order.
    """

    kind: str
    num_hosts: int
    num_ranks: int
    sizes_bytes: list[float]
    times_s: list[float]

    @property
    def ranks_per_host(self) -> int:
        """The number of GPUs of each host that took part."""
        return self.num_ranks // self.num_hosts

    def reaches(self, payload_bytes: float) -> bool:
        """Return whether the table is long enough to give the rate of a payload."""
        return self.sizes_bytes[-1] >= min(payload_bytes / 2, _SATURATED_BYTES)

    def split_time(self, payload_bytes: float, assumed_s: float) -> tuple[float, float]:
        """Return the latency of a payload, and the bus bandwidth in the rest of its time.

        Args:
            assumed_s: the latency if no small payload was measured.
        """
        latency_s = _LATENCY_FRAC * min(self.times_s)
        if self.sizes_bytes[0] > _SMALL_BYTES:
            latency_s = min(assumed_s, min(self.times_s) / 2)
        size_bytes = min(payload_bytes, self.sizes_bytes[-1])
        time_s = float(np.interp(size_bytes, [0.0, *self.sizes_bytes], [latency_s, *self.times_s]))
        return latency_s, count_bus_bytes(self.kind, self.num_ranks, size_bytes) / (time_s - latency_s)


def count_bus_bytes(kind: str, num_ranks: int, payload_bytes: float) -> float:
    """Return the bytes that each rank sends, by which nccl-tests defines the bus bandwidth."""
    if kind == MESSAGE:
        return payload_bytes
    passes = 2 if kind == "all_reduce" else 1
    return passes * payload_bytes * (num_ranks - 1) / num_ranks


def select_timings(measured: Sequence[Timings], kind: str, num_hosts: int, num_ranks: int) -> list[Timings]:
    """Return the timings that apply to a group, one for each number of ranks, in ascending order."""
    same_reach = [table for table in measured if (table.num_hosts > 1) == (num_hosts > 1)]  # in one host, or across
    tables = [table for table in same_reach if table.kind in (kind, *RINGS)]
    if kind not in RINGS and any(table.kind == kind for table in tables):
        tables = [table for table in tables if table.kind == kind]
    if tables and num_hosts > 1:  # take the fewest GPUs per host that hold the group, or else the most
        counts = {table.ranks_per_host for table in tables}
        per_host = min((count for count in counts if count * num_hosts >= num_ranks), default=max(counts))
        tables = [table for table in tables if table.ranks_per_host == per_host]
    by_ranks: dict[int, Timings] = {}
    for table in sorted(tables, key=lambda table: (table.num_ranks, (kind, *RINGS).index(table.kind))):
        by_ranks.setdefault(table.num_ranks, table)  # the group's own kind comes first, and then its stand-ins
    return list(by_ranks.values())


def interpolate_timings(
    selected: Sequence[Timings], num_ranks: int, payload_bytes: float, assumed_s: float = 0.0
) -> tuple[float, float]:
    """Return the result of `Timings.split_time` for a group of this many ranks."""
    log_ranks = np.log([table.num_ranks for table in selected])
    latencies_s, rates = zip(*(table.split_time(payload_bytes, assumed_s) for table in selected), strict=True)
    latency_s = float(np.interp(np.log(num_ranks), log_ranks, latencies_s))
    rate = float(np.interp(np.log(num_ranks), log_ranks, rates))
    return latency_s, rate


class MeasuredPlans:
    """Replaces the modelled plans of one run by plans that take the measured times, and notes missing measurements."""

    def __init__(self, network: Network, num_ranks: int) -> None:
        self._network = network
        self._hosts = network.hosts(num_ranks)
        # the most hosts and bytes of the exchanges that no table covers, by kind and by whether they leave a host
        self._uncovered: dict[tuple[str, bool], tuple[int, float]] = {}

    def list_missing_tests(self, measured: Sequence[Timings]) -> list[str]:
        """Return the runs of nccl-tests that would cover the exchanges so far, each as a phrase."""
        phrases = []
        for (kind, is_across), (num_hosts, payload_bytes) in sorted(self._uncovered.items()):
            where = f"{num_hosts} hosts" if is_across else "one host"
            phrase = f"{TESTS[kind]} on {where} up to {_format_size(payload_bytes)}"
            tables = [table for table in measured if (table.kind, table.num_hosts > 1) == (kind, is_across)]
            ends = [_format_size(table.sizes_bytes[-1]) for table in tables if not table.reaches(payload_bytes)]
            phrases.append(f"{phrase} (its table ends at {ends[0]})" if ends else phrase)
        return phrases

    def retime_plan(
        self, measured: Sequence[Timings], modelled: Plan, kind: str, payload_bytes: float, devices: np.ndarray
    ) -> Plan:
        """Return the plan of an exchange between these devices; `modelled` if no measurement applies to it."""
        hosts = self._hosts[devices]
        num_hosts = len(np.unique(hosts))
        selected = select_timings(measured, kind, num_hosts, len(devices))
        if len(np.unique(devices)) == 1 or not payload_bytes:
            return modelled
        num_ranks = len(devices)
        if kind in TESTS and not _is_covered(selected, kind, num_ranks, payload_bytes):
            most_hosts, most_bytes = self._uncovered.get((kind, num_hosts > 1), (0, 0.0))
            self._uncovered[kind, num_hosts > 1] = max(most_hosts, num_hosts), max(most_bytes, payload_bytes)
        if not selected:
            return modelled
        if kind == selected[0].kind == MESSAGE:
            latency_s, rate = selected[0].split_time(payload_bytes, modelled.setup_s + modelled.overhead_s)
            efficiency = rate * self._time_byte(kind, devices)
            return replace(plans.message(payload_bytes), setup_s=latency_s, efficiency=efficiency)
        # `tested` has the devices that a measurement like the selected one would use on the group's hosts.
        tested = devices if num_hosts == 1 else self._take_first_devices(hosts, selected[0].ranks_per_host)
        if kind not in (*RINGS, selected[0].kind):  # this kind was not measured, so rings only limit its efficiency
            _, rate = interpolate_timings(selected, num_ranks, np.inf)
            return replace(modelled, efficiency=min(modelled.efficiency, rate * self._time_byte(RINGS[0], tested)))
        tested_bytes = payload_bytes * len(tested) / len(devices) if kind in RINGS else payload_bytes
        assumed_s = modelled.setup_s + (num_hosts > 1) * modelled.overhead_s
        latency_s, rate = interpolate_timings(selected, num_ranks, tested_bytes, assumed_s)
        efficiency = rate * self._time_byte(kind, tested)  # the measured rate as a fraction of the links' rate
        if num_hosts == 1 and not any((table.kind, table.num_ranks) == (kind, num_ranks) for table in selected):
            efficiency = min(efficiency, self._limit_efficiency(modelled, kind, payload_bytes))
        if _may_overstate_links(selected, kind, num_hosts, num_ranks):
            efficiency = min(efficiency, 1.0)
        inside_frac = efficiency if len(devices) > len(tested) else 0.0  # unmeasured links inside hosts keep their rate
        plan = _send_at_once(kind, hosts, count_bus_bytes(kind, len(devices), payload_bytes), inside_frac)
        return replace(plan, setup_s=latency_s, efficiency=efficiency)

    @staticmethod
    def _limit_efficiency(modelled: Plan, kind: str, payload_bytes: float) -> float:
        """Return the modelled efficiency in bus bytes, as a limit: a switch speeds up only all-reduces of many GPUs."""
        sent_bytes = sum(times * step.payload_bytes.sum() for step, times in modelled.rounds) / modelled.num_ranks
        return modelled.efficiency * count_bus_bytes(kind, modelled.num_ranks, payload_bytes) / float(sent_bytes)

    def _take_first_devices(self, hosts: np.ndarray, count: int) -> np.ndarray:
        return np.concatenate([np.flatnonzero(self._hosts == host)[:count] for host in np.unique(hosts)])

    def _time_byte(self, kind: str, devices: np.ndarray) -> float:
        """Return the seconds that the busiest link needs if each of these devices sends one byte."""
        step, _ = _send_at_once(kind, self._hosts[devices], 1.0).rounds[0]
        routes = self._wires.route(devices[step.sources], devices[step.destinations])
        transfers, hops = np.nonzero(routes >= 0)
        loads = np.bincount(routes[transfers, hops], step.payload_bytes[transfers], len(self._wires.names))
        return float((loads / self._wires.bandwidth_bytes_per_s).max())

    @cached_property
    def _wires(self) -> Wires:
        return self._network.wires(len(self._hosts))


def _is_covered(selected: Sequence[Timings], kind: str, num_ranks: int, payload_bytes: float) -> bool:
    """Return whether the tables that time an exchange are of its own kind, and reach about its size."""
    if payload_bytes <= _SMALL_BYTES:  # its latency is about that of the other kinds
        return True
    below = [table for table in selected if table.num_ranks <= num_ranks][-1:]  # rates are interpolated from these two
    above = [table for table in selected if table.num_ranks >= num_ranks][:1]
    return bool(selected) and all(table.kind == kind and table.reaches(payload_bytes) for table in below + above)


def _format_size(size_bytes: float) -> str:
    return f"{size_bytes / 2**20:,.0f} MiB" if round(size_bytes / 2**10) >= 2**10 else f"{size_bytes / 2**10:.4g} KiB"


def _may_overstate_links(selected: Sequence[Timings], kind: str, num_hosts: int, num_ranks: int) -> bool:
    """Return whether an all-reduce on two hosts stands in for another group. Its tree sends half of a ring's bytes."""
    first, *larger = selected
    is_tree = first.kind == "all_reduce" and first.num_hosts == 2 < first.num_ranks
    is_same = (kind, num_hosts, num_ranks) == (first.kind, first.num_hosts, first.num_ranks)
    return is_tree and not is_same and all(num_ranks < table.num_ranks for table in larger)


def _send_at_once(kind: str, hosts: np.ndarray, sent_bytes: float, inside_frac: float = 0.0) -> Plan:
    """Return a plan of one step, in which each rank sends this many bytes to its usual peers.

    Args:
        inside_frac: in a group across hosts, the factor of the bytes that stay inside a host.
    """
    count = len(hosts)
    if kind == MESSAGE:
        return plans.message(sent_bytes)
    if kind == "all_to_all":
        plan = plans.direct_all_to_all(count, sent_bytes * count / (count - 1))
    else:
        ranks = np.arange(count)
        ring = TransferStep(ranks, (ranks + 1) % count, np.full(count, sent_bytes))
        plan = rails.on_rails(Plan(count, ((ring, 1),)), hosts)
    if not np.ptp(hosts):
        return plan
    step, _ = plan.rounds[0]
    factors = np.where(hosts[step.sources] == hosts[step.destinations], inside_frac, 1.0)
    return replace(plan, rounds=((replace(step, payload_bytes=factors * step.payload_bytes), 1),))
