"""A plan with the routes and costs of its transfers, in the form that the solver reads."""

from dataclasses import dataclass

import numpy as np

from hardware.simulated.network import arrays
from hardware.simulated.network.base import Wires
from hardware.simulated.network.plans import Plan, TransferStep


@dataclass(frozen=True, eq=False)
class TransferProgram:
    """A collective's plan, flattened into arrays of transfers and routes.

    Args:
        plan: the plan that it was made from. Each of its *rounds* is one step, which may be repeated.
        until: the step after the last one of each round, shape (rounds,).
        sends: the transfers of all rounds, by round and source, shape (sends,), `arrays.SEND`; each one's route begins
            at its `route` in `routes`.
        routes: the links of all routes, shape (hops,).
        offsets: the first send of each rank in each round, and the end, shape (rounds, ranks + 1).
        expect: how many transfers each rank takes part in, by round, shape (rounds, ranks).
    """

    plan: Plan
    until: np.ndarray
    sends: np.ndarray
    routes: np.ndarray
    offsets: np.ndarray
    expect: np.ndarray

    @property
    def nbytes(self) -> int:
        """The memory of the program's arrays, in bytes."""
        return self.sends.nbytes + self.routes.nbytes + self.offsets.nbytes + self.expect.nbytes

    @property
    def num_steps(self) -> int:
        """The number of steps of the plan."""
        return int(self.until[-1]) if len(self.until) else 0


def program(plan: Plan, devices: np.ndarray, wires: Wires) -> TransferProgram:
    """Return the program of a plan whose ranks are on these devices."""
    tables = [_tabulate_sends(step, plan, devices, wires) for step, _ in plan.rounds]
    # A plan without rounds gets one empty table, since `np.concatenate` needs an array. So the zips cannot be strict.
    empty_table = np.zeros(0, arrays.SEND), np.zeros(0, np.int64), np.zeros(plan.num_ranks, np.int64)
    sends, routes, num_sent = zip(*(tables or [empty_table]), strict=True)  # each has one array per round
    num_received = [np.bincount(step.destinations, minlength=plan.num_ranks) for step, _ in plan.rounds]  # by rank
    expect = [sent + received for sent, received in zip(num_sent, num_received, strict=False)]
    send_begins = np.cumsum([0, *map(len, sends)])  # where each round begins once the rounds are concatenated
    route_begins = np.cumsum([0, *map(len, routes)])
    for round_sends, begin in zip(sends, route_begins, strict=False):
        round_sends["route"] += begin  # it becomes an index into the routes of all rounds
    offsets = [begin + np.append(0, np.cumsum(sent)) for begin, sent in zip(send_begins, num_sent, strict=False)]
    return TransferProgram(
        plan,
        until=np.cumsum([times for _, times in plan.rounds], dtype=np.int64),
        sends=np.concatenate(sends),
        routes=np.concatenate(routes),
        offsets=np.array(offsets),
        expect=np.array(expect, np.int64).reshape(len(plan.rounds), plan.num_ranks),
    )


def lockstep_s(made: TransferProgram, capacity: np.ndarray) -> float | None:
    """Return the duration of the program `made` if its ranks all run in lockstep, each on its own links.

    A step then takes tau to leave and alpha to arrive. With d steps in flight at the same time, step t begins at t tau
    if d tau >= tau + alpha; otherwise step q d + r begins at q (tau + alpha) + r tau.

    Args:
        capacity: the capacity of every link in bytes/s.

    Returns:
        None if the ranks are not in lockstep.
    """
    paces = []  # (tau, alpha) of each round
    for index in range(len(made.until)):
        pace = _time_round(made, index, capacity)
        if pace is None:
            return None
        paces.append(pace)
    steps = [times for _, times in made.plan.rounds]
    if made.plan.depth == 1:
        return sum(times * (tau + alpha) for times, (tau, alpha) in zip(steps, paces, strict=True))
    if len(set(paces)) != 1:  # the closed form for overlapping steps holds only if all steps are alike
        return None
    tau, alpha = paces[0]
    last_step = made.num_steps - 1  # the program ends tau + alpha after this step begins
    depth = made.plan.depth
    if depth * tau >= tau + alpha:
        return last_step * tau + tau + alpha
    return last_step // depth * (tau + alpha) + last_step % depth * tau + tau + alpha


def _time_round(program: TransferProgram, index: int, capacity: np.ndarray) -> tuple[float, float] | None:
    """Return the seconds that transfers of a round take to leave and to arrive.

    Return None unless all transfers take the same time and share no link.
    """
    offsets = program.offsets[index]
    num_ranks = program.plan.num_ranks
    sends = program.sends[offsets[0] : offsets[-1]]
    if len(sends) != num_ranks or (np.diff(offsets) != 1).any() or (program.expect[index] != 2).any():
        return None  # some rank does not send exactly once and receive exactly once
    wire_bytes = sends["wire_bytes"][0]
    latency_s = sends["latency_s"][0]
    if (sends["wire_bytes"] != wire_bytes).any() or (sends["latency_s"] != latency_s).any():
        return None
    begin = int(sends["route"][0])  # the routes of a round lie one after the other
    end = int(sends["route"][-1] + sends["hops"][-1])
    links = program.routes[begin:end]
    hops = sends["hops"]
    if (capacity[links] <= 0).any():
        return None  # a link is broken
    if wire_bytes == 0 or hops.max() == 0:
        return 0.0, float(latency_s)
    if hops.min() == 0 or np.bincount(links).max() > 1:
        return None  # only some transfers use links, or two share one
    narrowest = np.minimum.reduceat(capacity[links], sends["route"] - begin)  # the least capacity on each send's route
    rate = np.minimum(narrowest, sends["most"])  # "most" is the highest rate that the library allows
    if (rate != rate[0]).any():
        return None
    return float(wire_bytes / rate[0]), float(latency_s)


def _tabulate_sends(
    step: TransferStep, plan: Plan, devices: np.ndarray, wires: Wires
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return a step's transfers sorted by source, their concatenated routes, and the number that each rank sends."""
    order = np.argsort(step.sources, kind="stable")
    sources = step.sources[order]
    destinations = step.destinations[order]
    route = wires.route(devices[sources], devices[destinations])  # (transfers, most hops), padded with -1
    route[devices[sources] == devices[destinations]] = -1  # a transfer within one device uses no link
    used = route >= 0
    routed_s = np.where(used, wires.latency_s[route], 0.0).sum(1)
    sends = np.zeros(len(order), arrays.SEND)
    sends["payload_bytes"] = step.payload_bytes[order]
    sends["wire_bytes"] = sends["payload_bytes"] / plan.efficiency
    sends["latency_s"] = plan.latencies_s(TransferStep(sources, destinations, sends["payload_bytes"]), routed_s)
    sends["most"] = plan.most_bytes_per_s(sends["payload_bytes"], routed_s)
    sends["destination"], sends["hops"] = destinations, used.sum(1)
    sends["route"] = np.append(0, np.cumsum(sends["hops"]))[:-1]
    return sends, route[used], np.bincount(sources, minlength=plan.num_ranks)
