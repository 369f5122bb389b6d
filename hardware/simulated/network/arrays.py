"""The state of a simulated network in flat arrays that compiled code reads and writes.

The functions here enlarge the arrays, and keep the transfers in `NetworkState.heap` in the order of their next events.
"""

from functools import partial
from typing import NamedTuple

import numpy as np

from hardware.simulated.network.base import Network
from harness.kernels.native import inlined

PAUSED, ENDED, FEW_TRANSFERS = range(3)  # why `solver.run` returns
STARTS, FLOWS, TRAVELS = range(3)  # kinds of transfers; the start of a job counts as one
# These index `NetworkState.counts`. The first five give the lengths of the lists of the same names. The others count
# the transfers begun, the solutions of rates, the capacity changes applied, and the transfers begun at a limited rate.
HEAP, FREE, READY, OVER, DIRTY, SEQUENCE, MARK, CHANGE, LIMITED = range(9)

_RANKS, _TRANSFERS, _HOPS, _WINDOW, _JOBS, _SENDS = 64, 256, 4, 8, 16, 256  # initial capacities

# "flows" counts a link's transfers, and "head" is the first node of their list. While rates are solved, "open" counts
# the transfers without a rate, "left" is the capacity that remains for them, and "mark" shows that it was visited.
LINK = np.dtype(
    [(name, "f8") for name in ("capacity", "left", "since_s", "busy_s", "load_s", "wire_bytes", "payload_bytes")]
    + [(name, "i8") for name in ("flows", "open", "head", "mark", "dirty")]
)
TRANSFER = np.dtype(  # "key" is the time of its next event, and "position" its index in the heap
    [(name, "f8") for name in ("key", "latency_s", "left_bytes", "rate", "new_rate", "most", "since_s")]
    + [
        (name, "i8")
        for name in ("kind", "sequence", "position", "mark", "source", "destination", "step", "route", "hops")
    ]
)
SEND = np.dtype(  # "most" is the highest rate in bytes/s, and "route" is where its links begin in `NetworkState.routes`
    [(name, "f8") for name in ("wire_bytes", "payload_bytes", "latency_s", "most")]
    + [(name, "i8") for name in ("destination", "route", "hops")]
)
RANK = np.dtype(  # "step" is the next step to send, and "sending" counts its transfers that have not left yet
    [(name, "i8") for name in ("job", "step", "round", "sending", "prefix", "prefix_round", "queued", "over")]
    + [(name, "i8") for name in ("waits", "first_waiter", "next_waiter")]  # a list of the ranks that wait for a rank
)
# "first" is a job's first index in `NetworkState.ranks`, and "busy" counts its ranks that have not ended.
JOB = np.dtype([(name, "i8") for name in ("ranks", "first", "depth", "steps", "offsets", "expect", "until", "busy")])


class NetworkState(NamedTuple):
    """The whole state of a network.

    The transfers on a link form a linked list: node `transfer * hops + hop` of `nodes` holds the next and the previous
    node. A row of `window` is a ring buffer, which begins at the rank's *prefix*: its first step that lacks an arrival.
    """

    clock: np.ndarray  # (2,) virtual times in s: now, and that of the next event
    counts: np.ndarray  # (9,) the lengths of the lists below, and counters
    links: np.ndarray  # (links,) LINK
    transfers: np.ndarray  # (transfers,) TRANSFER
    heap: np.ndarray  # (transfers,) a heap of transfers, ordered by key, then sequence
    free: np.ndarray  # (transfers,) a stack of unused transfers
    nodes: np.ndarray  # (transfers, hops, 2)
    ranks: np.ndarray  # (ranks,) RANK
    window: np.ndarray  # (ranks, steps) arrivals per step from a rank's prefix on; a power of two >= any depth
    ready: np.ndarray  # (ranks,) a stack of ranks that may be able to continue
    over: np.ndarray  # (ranks,) ranks that have ended
    jobs: np.ndarray  # (jobs,) JOB
    sends: np.ndarray  # (sends,) SEND, those of all programs
    routes: np.ndarray  # (hops,) the links of all routes
    offsets: np.ndarray  # the first send of each rank in each round
    expect: np.ndarray  # how many transfers each rank takes part in, by round
    until: np.ndarray  # the step after the last one of each round
    dirty: np.ndarray  # (links,) links whose transfers have changed
    component: np.ndarray  # (links,) the links that `solver` is solving
    members: np.ndarray  # (transfers,) the transfers on these links
    change_s: np.ndarray  # (changes,) virtual times of capacity changes, ascending
    change_link: np.ndarray  # (changes,) the link that changes
    change_capacity: np.ndarray  # (changes,) its capacity in bytes/s from then on


def idle(network: Network, names: list[str], bandwidth: np.ndarray) -> NetworkState:
    """Return the state of a network that carries nothing.

    Args:
        network: its `background` and `changes` apply to the links in `names`; other links in them are ignored.
        bandwidth: the bandwidth of each link in bytes/s, shape (links,).
    """
    index = {name: i for i, name in enumerate(names)}
    background = np.zeros(len(names))
    for name, rate in network.background.items():
        if name in index:
            background[index[name]] = rate
    links = np.zeros(len(names), LINK)
    links["capacity"] = bandwidth - background
    links["head"] = -1
    changes = sorted(  # rows of (time, link, new capacity)
        (time_s, index[name], max(0.0, bandwidth[index[name]] * factor - background[index[name]]))
        for name, factors in network.changes.items()
        if name in index
        for time_s, factor in factors.items()
    )
    change_s, change_link, change_capacity = np.array(changes, float).reshape(-1, 3).T
    integers = partial(np.zeros, dtype=np.int64)
    counts = integers(9)
    counts[FREE] = _TRANSFERS
    return NetworkState(
        clock=np.array([0.0, np.inf]),
        counts=counts,
        links=links,
        transfers=np.zeros(_TRANSFERS, TRANSFER),
        heap=integers(_TRANSFERS),
        free=np.arange(_TRANSFERS),
        nodes=integers((_TRANSFERS, _HOPS, 2)),
        ranks=np.zeros(_RANKS, RANK),
        window=integers((_RANKS, _WINDOW)),
        ready=integers(_RANKS),
        over=integers(_RANKS),
        jobs=np.zeros(_JOBS, JOB),
        sends=np.zeros(_SENDS, SEND),
        routes=integers(_SENDS),
        offsets=integers(_SENDS),
        expect=integers(_SENDS),
        until=integers(_SENDS),
        dirty=integers(len(names)),
        component=integers(len(names)),
        members=integers(_TRANSFERS),
        change_s=change_s.copy(),
        change_link=change_link.astype(np.int64),
        change_capacity=change_capacity.copy(),
    )


def longer(array: np.ndarray) -> np.ndarray:
    """Return the array at twice its length, with zeros in the new half."""
    return np.concatenate([array, np.zeros_like(array)])


def more_transfers(s: NetworkState) -> NetworkState:
    """Return the state with room for twice as many transfers."""
    size = len(s.transfers)
    free = longer(s.free)
    count = s.counts[FREE]
    free[count : count + size] = np.arange(size, 2 * size)
    s.counts[FREE] += size
    return s._replace(
        transfers=longer(s.transfers), heap=longer(s.heap), free=free, nodes=longer(s.nodes), members=longer(s.members)
    )


def more_hops(s: NetworkState, hops: int) -> NetworkState:
    """Return the state with room for routes of this many hops."""
    old_hops = s.nodes.shape[1]
    if hops <= old_hops:
        return s
    nodes = np.zeros((len(s.nodes), hops, 2), np.int64)
    nodes[:, :old_hops] = _renumber_nodes(s.nodes, old_hops, hops)
    s.links["head"] = _renumber_nodes(s.links["head"], old_hops, hops)
    return s._replace(nodes=nodes)


def _renumber_nodes(nodes: np.ndarray, old_hops: int, hops: int) -> np.ndarray:
    return np.where(nodes >= 0, nodes // old_hops * hops + nodes % old_hops, nodes)


def wider_window(s: NetworkState) -> NetworkState:
    """Return the state with room for twice as many steps in flight per rank."""
    width = s.window.shape[1]
    window = np.zeros((len(s.window), 2 * width), np.int64)
    steps = s.ranks["prefix"][:, None] + np.arange(width)  # the steps that each ring buffer holds
    rows = np.arange(len(s.window))[:, None]
    window[rows, steps & (2 * width - 1)] = s.window[rows, steps & (width - 1)]
    return s._replace(window=window)


class Appended:
    """The arrays that hold the programs of all plans, which grow at their end.

    Attributes:
        used: the number of entries in use in each array, by name.
    """

    def __init__(self) -> None:
        self.used = dict.fromkeys(("sends", "routes", "offsets", "expect", "until"), 0)

    def append(self, s: NetworkState, **rows: np.ndarray) -> NetworkState:
        """Append rows to the arrays of the given names and return the state."""
        for name, values in rows.items():
            begin = self.used[name]
            array = getattr(s, name)
            self.used[name] = end = begin + len(values)
            if end > len(array):
                while end > len(array):
                    array = longer(array)
                s = s._replace(**{name: array})
            array[begin:end] = values
        return s


def moved(s: NetworkState, begins: np.ndarray, shifts: np.ndarray) -> None:
    """Update the jobs and transfers in flight after their programs have moved within the arrays.

    Args:
        begins: where each job's offsets, expectations and rounds begin now, shape (jobs, 3).
        shifts: how far each job's routes have moved, shape (jobs,).
    """
    s.jobs["offsets"], s.jobs["expect"], s.jobs["until"] = begins.T
    flowing = s.transfers["kind"] == FLOWS
    s.transfers["route"][flowing] += shifts[s.ranks["job"][s.transfers["source"][flowing]]]


@inlined
def _is_earlier(s, a, b):
    first = s.transfers[a]
    second = s.transfers[b]
    return first.key < second.key or (first.key == second.key and first.sequence < second.sequence)


@inlined
def _place(s, position, t):
    s.heap[position] = t
    s.transfers[t].position = position


@inlined
def push(s, t):
    """Add a transfer to the heap."""
    _place(s, s.counts[HEAP], t)
    s.counts[HEAP] += 1
    up(s, s.counts[HEAP] - 1)


@inlined
def pop(s):
    """Remove the transfer with the earliest event from the heap, and return it."""
    top = s.heap[0]
    s.counts[HEAP] -= 1
    if s.counts[HEAP]:
        _place(s, 0, s.heap[s.counts[HEAP]])
        down(s, 0)
    return top


@inlined
def up(s, position):
    """Move the transfer at a position of the heap up to its place, and return the new position."""
    t = s.heap[position]
    while position > 0 and _is_earlier(s, t, s.heap[(position - 1) // 2]):
        _place(s, position, s.heap[(position - 1) // 2])
        position = (position - 1) // 2
    _place(s, position, t)
    return position


@inlined
def down(s, position):
    """Move the transfer at a position of the heap down to its place."""
    t = s.heap[position]
    while True:
        child = 2 * position + 1
        if child >= s.counts[HEAP]:
            break
        if child + 1 < s.counts[HEAP] and _is_earlier(s, s.heap[child + 1], s.heap[child]):
            child += 1
        if not _is_earlier(s, s.heap[child], t):
            break
        _place(s, position, s.heap[child])
        position = child
    _place(s, position, t)
