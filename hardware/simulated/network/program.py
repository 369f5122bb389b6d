"""A plan with the routes and costs of its transfers, in the form that the solver reads."""

from dataclasses import dataclass

import numpy as np

from hardware.simulated.network import arrays
from hardware.simulated.network.base import Wires
from hardware.simulated.network.plans import Plan, Step


@dataclass(frozen=True, eq=False)
class Program:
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


def program(plan: Plan, devices: np.ndarray, wires: Wires) -> Program:
    """Return the program of a plan whose ranks are on these devices."""
    tables = [_tabulate_sends(step, plan, devices, wires) for step, _ in plan.rounds]
    empty = np.zeros(0, arrays.SEND), np.zeros(0, np.int64), np.zeros(plan.num_ranks, np.int64)  # if there is no round
    sends, routes, counts = zip(*(tables or [empty]), strict=True)
    receives = [np.bincount(step.destinations, minlength=plan.num_ranks) for step, _ in plan.rounds]
    expect = [sent + received for sent, received in zip(counts, receives, strict=False)]
    begins = np.cumsum([0, *map(len, sends)])
    route_begins = np.cumsum([0, *map(len, routes)])
    for table, begin in zip(sends, route_begins, strict=False):
        table["route"] += begin  # it becomes an index into the routes of all rounds
    return Program(
        plan,
        np.cumsum([times for _, times in plan.rounds], dtype=np.int64),
        np.concatenate(sends),
        np.concatenate(routes),
        np.array([begin + np.append(0, np.cumsum(count)) for begin, count in zip(begins, counts, strict=False)]),
        np.array(expect, np.int64).reshape(len(plan.rounds), plan.num_ranks),
    )


def lockstep_s(made: Program, capacity: np.ndarray) -> float | None:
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
    if len(set(paces)) != 1:
        return None
    ((tau, alpha),) = set(paces)
    last = made.num_steps - 1
    depth = made.plan.depth
    if depth * tau >= tau + alpha:
        return last * tau + tau + alpha
    return last // depth * (tau + alpha) + last % depth * tau + tau + alpha


def _time_round(program: Program, index: int, capacity: np.ndarray) -> tuple[float, float] | None:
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
    begin = int(sends["route"][0])
    end = int(sends["route"][-1] + sends["hops"][-1])
    if (capacity[program.routes[begin:end]] <= 0).any():
        return None  # a link is broken
    if wire_bytes == 0 or sends["hops"].max() == 0:
        return 0.0, float(latency_s)
    links = program.routes[begin:end]
    hops = sends["hops"]
    if hops.min() == 0 or np.bincount(links).max() > 1:
        return None  # only some transfers use links, or two share one
    rate = np.minimum(np.minimum.reduceat(capacity[links], sends["route"] - begin), sends["most"])
    if (rate != rate[0]).any():
        return None
    return float(wire_bytes / rate[0]), float(latency_s)


def _tabulate_sends(
    step: Step, plan: Plan, devices: np.ndarray, wires: Wires
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return a step's transfers sorted by source, their concatenated routes, and the number that each rank sends."""
    order = np.argsort(step.sources, kind="stable")
    sources = step.sources[order]
    destinations = step.destinations[order]
    route = wires.route(devices[sources], devices[destinations])
    route[devices[sources] == devices[destinations]] = -1
    used = route >= 0
    routed_s = np.where(used, wires.latency_s[route], 0.0).sum(1)
    sends = np.zeros(len(order), arrays.SEND)
    sends["payload_bytes"] = step.payload_bytes[order]
    sends["wire_bytes"] = sends["payload_bytes"] / plan.efficiency
    sends["latency_s"] = plan.latencies_s(Step(sources, destinations, sends["payload_bytes"]), routed_s)
    sends["most"] = plan.most_bytes_per_s(sends["payload_bytes"], routed_s)
    sends["destination"], sends["hops"] = destinations, used.sum(1)
    sends["route"] = np.append(0, np.cumsum(sends["hops"]))[:-1]
    return sends, route[used], np.bincount(sources, minlength=plan.num_ranks)
