"""Solves, in compiled code, how long transfers take that share links max-min fairly.

(Bertsekas, Gallager, Data Networks, 1992, section 6.5.2: progressive filling.) A *job* is one plan in flight; its ranks
follow the rule in plans.py. A *transfer* flows over the links of its route until its last byte has left, then travels
for its latency. When transfers begin or leave, the rates of those that share a link with them, directly or through
others, are solved again, once per instant; no other transfer is considered.

`s` is a `NetworkState`, `t` an index into `s.transfers`, and `slot` an index into `s.ranks`. A rank's *prefix*
is the number of its first steps whose transfers have all arrived.
"""

import numpy as np
from numba import njit

from hardware.simulated.network.arrays import (
    CHANGE,
    DIRTY,
    ENDED,
    FEW_TRANSFERS,
    FLOWS,
    FREE,
    HEAP,
    LIMITED,
    MARK,
    OVER,
    PAUSED,
    RANK,
    READY,
    SEQUENCE,
    STARTS,
    TRAVELS,
    down,
    pop,
    push,
    up,
)
from harness.kernels.native import borrowed, inlined

_NEW_RANK = np.zeros(1, RANK)


@njit(cache=True, nogil=True)
def run(state, until_s):  # noqa: C901 - the compiled event loop
    """Advance until ranks have ended, the next event is later than `until_s`, or an array is too small."""
    s = borrowed(state)
    while True:  # `s.clock[0]` is the present time
        while True:  # process the events that are due, and begin the sends that they allow
            while s.counts[HEAP] and s.transfers[s.heap[0]].key <= s.clock[0]:
                _process_event(s, pop(s))
            if s.counts[READY] == 0:
                break
            status = _issue_sends(s, s.ready[s.counts[READY] - 1])
            if status != PAUSED:
                return status
        while s.counts[CHANGE] < len(s.change_s) and s.change_s[s.counts[CHANGE]] <= s.clock[0]:
            link = s.change_link[s.counts[CHANGE]]  # a change of this link's capacity is due
            s.links[link].capacity = s.change_capacity[s.counts[CHANGE]]
            _mark_dirty(s, link)
            s.counts[CHANGE] += 1
        if s.counts[DIRTY]:
            _solve(s)
            continue  # with the new rates, further events may be due now
        next_s = s.transfers[s.heap[0]].key if s.counts[HEAP] else np.inf
        if s.counts[HEAP] and s.counts[CHANGE] < len(s.change_s):
            next_s = min(next_s, s.change_s[s.counts[CHANGE]])
        s.clock[1] = next_s  # tells the caller when the next event is
        if s.counts[OVER]:
            return ENDED
        if next_s > until_s or next_s == np.inf:
            return PAUSED
        s.clock[0] = next_s


@njit(cache=True, nogil=True)
def start(state, job, at_s):
    """Reset the ranks of a job, and schedule its beginning at a time; one transfer must be free."""
    s = borrowed(state)
    for slot in range(s.jobs[job].first, s.jobs[job].first + s.jobs[job].ranks):
        s.ranks[slot] = _NEW_RANK[0]
        s.ranks[slot].job = job
        for step in range(s.window.shape[1]):
            s.window[slot, step] = 0
    t = _take_transfer(s)
    transfer = s.transfers[t]
    transfer.kind = STARTS
    transfer.source = job  # a start has no source, so the field holds its job
    transfer.key = at_s
    push(s, t)


@inlined
def _take_transfer(s):
    s.counts[FREE] -= 1
    t = s.free[s.counts[FREE]]
    s.transfers[t].sequence = s.counts[SEQUENCE]
    s.counts[SEQUENCE] += 1
    return t


@inlined
def _free_transfer(s, t):
    s.free[s.counts[FREE]] = t
    s.counts[FREE] += 1


@inlined
def _process_event(s, t):
    """Process an event: a job begins, or a transfer's last byte leaves or arrives."""
    transfer = s.transfers[t]
    if transfer.kind == STARTS:
        job = s.jobs[transfer.source]
        for slot in range(job.first + job.ranks - 1, job.first - 1, -1):
            _pass_arrived(s, slot)
            _queue(s, slot)
        _free_transfer(s, t)
    elif transfer.kind == FLOWS:
        _detach(s, t)
        transfer.kind = TRAVELS
        transfer.key = s.clock[0] + transfer.latency_s
        push(s, t)
        rank = s.ranks[transfer.source]
        rank.sending -= 1
        _queue(s, transfer.source)
    else:  # the transfer has arrived, which counts for both of its ranks
        for slot in (transfer.source, transfer.destination):
            s.window[slot, transfer.step & (s.window.shape[1] - 1)] += 1
            _pass_arrived(s, slot)
            _queue(s, slot)
        _free_transfer(s, t)


@inlined
def _queue(s, slot):
    if not s.ranks[slot].queued:
        s.ranks[slot].queued = 1
        s.ready[s.counts[READY]] = slot
        s.counts[READY] += 1


@inlined
def _pass_arrived(s, slot):
    """Move a rank's prefix past the steps whose transfers have all arrived, and wake the ranks that wait for that."""
    rank = s.ranks[slot]
    before = rank.prefix
    _move_prefix(s, slot)
    if rank.prefix > before:
        while rank.first_waiter:
            waiter = rank.first_waiter - 1
            rank.first_waiter = s.ranks[waiter].next_waiter
            s.ranks[waiter].waits = 0
            _queue(s, waiter)


@inlined
def _move_prefix(s, slot):
    """Advance a rank's prefix while `s.window` has counted all the arrivals that the next step expects."""
    rank = s.ranks[slot]
    job = s.jobs[rank.job]
    while rank.prefix < job.steps:
        while rank.prefix >= s.until[job.until + rank.prefix_round]:
            rank.prefix_round += 1
        column = rank.prefix & (s.window.shape[1] - 1)
        expected = s.expect[job.expect + rank.prefix_round * job.ranks + slot - job.first]
        if s.window[slot, column] < expected:
            return
        s.window[slot, column] = 0
        rank.prefix += 1


@inlined
def _issue_sends(s, slot):
    """Begin all sends that the rule allows rank `slot`, the top of the stack, then take the rank off the stack."""
    rank = s.ranks[slot]
    job = s.jobs[rank.job]
    while rank.step < job.steps and rank.sending == 0 and rank.prefix > rank.step - job.depth:
        while rank.step >= s.until[job.until + rank.round]:
            rank.round += 1
        row = job.offsets + rank.round * (job.ranks + 1) + slot - job.first
        first = s.offsets[row]
        last = s.offsets[row + 1]
        if last - first > s.counts[FREE]:
            return FEW_TRANSFERS
        for send in range(first, last):
            other = job.first + s.sends[send].destination
            if s.ranks[other].prefix <= rank.step - job.depth:  # the receiver has no room for this step yet
                _wait_for(s, slot, other)
                return PAUSED  # here it only means that `run` can go on
        for send in range(first, last):
            _begin_transfer(s, slot, send)
        rank.step += 1
    if rank.prefix == job.steps and rank.step == job.steps and not rank.over:
        rank.over = 1
        s.over[s.counts[OVER]] = slot
        s.counts[OVER] += 1
    rank.queued = 0
    s.counts[READY] -= 1
    return PAUSED


@inlined
def _wait_for(s, slot, other):
    """Take rank `slot` off the stack until the prefix of rank `other` has moved."""
    rank = s.ranks[slot]
    if not rank.waits:
        rank.waits = 1
        rank.next_waiter = s.ranks[other].first_waiter
        s.ranks[other].first_waiter = slot + 1  # the list stores slot + 1, so that 0 can mean its end
    rank.queued = 0
    s.counts[READY] -= 1


@inlined
def _begin_transfer(s, slot, index):
    """Begin the send `s.sends[index]` of a rank. Without hops, or without bytes on intact links, it only travels."""
    send = s.sends[index]
    t = _take_transfer(s)
    rank = s.ranks[slot]
    transfer = s.transfers[t]
    transfer.source = slot
    transfer.step = rank.step
    transfer.destination = s.jobs[rank.job].first + send.destination
    transfer.latency_s = send.latency_s
    transfer.most = send.most
    transfer.route = send.route
    transfer.hops = send.hops
    if send.hops > 0 and (send.wire_bytes > 0 or _is_broken(s, send)):
        transfer.kind = FLOWS
        transfer.key = np.inf  # until `_solve` gives it a rate
        transfer.left_bytes = send.wire_bytes
        transfer.rate = 0.0
        transfer.since_s = s.clock[0]
        rank.sending += 1
        s.counts[LIMITED] += transfer.most < np.inf
        _attach(s, t, send)
    else:
        transfer.kind = TRAVELS
        transfer.key = s.clock[0] + send.latency_s
    push(s, t)


@inlined
def _is_broken(s, send):
    """Return whether a link of the route is broken, so that not even a message of no bytes passes."""
    broken = False
    for hop in range(send.hops):
        broken |= s.links[s.routes[send.route + hop]].capacity <= 0
    return broken


@inlined
def _attach(s, t, send):
    """Put a transfer at the head of the list of each link on its route, and count its bytes there."""
    hops = s.nodes.shape[1]
    for hop in range(send.hops):
        index = s.routes[send.route + hop]
        link = s.links[index]
        s.nodes[t, hop, 0] = link.head
        s.nodes[t, hop, 1] = -1
        if link.head >= 0:
            s.nodes[link.head // hops, link.head % hops, 1] = t * hops + hop
        link.head = t * hops + hop
        if link.flows == 0:
            link.since_s = s.clock[0]
        link.flows += 1
        link.wire_bytes += send.wire_bytes
        link.load_s += send.wire_bytes / link.capacity if link.capacity > 0 else 0.0
        link.payload_bytes += send.payload_bytes
        _mark_dirty(s, index)


@inlined
def _detach(s, t):
    """Take a transfer out of the list of each link on its route."""
    hops = s.nodes.shape[1]
    transfer = s.transfers[t]
    for hop in range(transfer.hops):
        index = s.routes[transfer.route + hop]
        link = s.links[index]
        after = s.nodes[t, hop, 0]
        before = s.nodes[t, hop, 1]
        if before >= 0:
            s.nodes[before // hops, before % hops, 0] = after
        else:
            link.head = after
        if after >= 0:
            s.nodes[after // hops, after % hops, 1] = before
        link.flows -= 1
        if link.flows == 0:
            link.busy_s += s.clock[0] - link.since_s
        _mark_dirty(s, index)


@inlined
def _mark_dirty(s, link):
    if not s.links[link].dirty:
        s.links[link].dirty = 1
        s.dirty[s.counts[DIRTY]] = link
        s.counts[DIRTY] += 1


@inlined
def _solve(s):
    """Determine new rates for all transfers that share links, directly or not, with one that has begun or left."""
    s.counts[MARK] += 1  # links and transfers that have this mark were visited in this call
    for i in range(s.counts[DIRTY]):
        link = s.dirty[i]
        s.links[link].dirty = 0
        if s.links[link].mark != s.counts[MARK] and s.links[link].flows:
            num_links, num_members = _collect_component(s, link)
            _fill_rates(s, num_links, num_members)
            _set_rates(s, num_members)
    s.counts[DIRTY] = 0


@inlined
def _collect_component(s, link):
    """Collect the links and transfers that are connected with `link` in `component` and `members`."""
    mark = s.counts[MARK]
    hops = s.nodes.shape[1]
    s.component[0] = link
    s.links[link].mark = mark
    num_links = 1
    num_members = 0
    num_visited = 0
    while num_visited < num_links:
        node = s.links[s.component[num_visited]].head
        num_visited += 1
        while node >= 0:
            t = node // hops
            hop = node % hops
            transfer = s.transfers[t]
            if transfer.mark != mark:
                transfer.mark = mark
                s.members[num_members] = t
                num_members += 1
                for other in range(transfer.hops):
                    neighbour = s.routes[transfer.route + other]
                    if s.links[neighbour].mark != mark:
                        s.links[neighbour].mark = mark
                        s.component[num_links] = neighbour
                        num_links += 1
            node = s.nodes[t, hop, 0]
    return num_links, num_members


@inlined
def _fill_rates(s, num_links, num_members):  # noqa: C901 - a compiled inner loop
    """Determine the rates by progressive filling: repeatedly, the link with the least to offer settles its transfers.

    Transfers that cannot use that much get the most they can, and leave the rest to others.
    """
    hops = s.nodes.shape[1]
    for i in range(num_links):
        link = s.links[s.component[i]]
        link.left, link.open = link.capacity, link.flows
    for i in range(num_members):
        s.transfers[s.members[i]].new_rate = -1.0  # not settled yet
    unsettled = num_members
    while unsettled:
        least = -1  # the link with the smallest fair share, which is `rate`
        rate = np.inf
        for i in range(num_links):
            link = s.links[s.component[i]]
            if link.open and (least < 0 or link.left / link.open < rate):
                least = s.component[i]
                rate = link.left / link.open
        if s.counts[LIMITED]:
            before = unsettled
            for i in range(num_members):
                transfer = s.transfers[s.members[i]]
                if transfer.new_rate < 0 and transfer.most <= rate:
                    _settle_rate(s, transfer, transfer.most)
                    unsettled -= 1
            if unsettled < before:
                continue
        node = s.links[least].head
        while node >= 0:
            t = node // hops
            hop = node % hops
            transfer = s.transfers[t]
            if transfer.new_rate < 0:
                _settle_rate(s, transfer, rate)
                unsettled -= 1
            node = s.nodes[t, hop, 0]


@inlined
def _settle_rate(s, transfer, rate):
    transfer.new_rate = rate
    for hop in range(transfer.hops):
        link = s.links[s.routes[transfer.route + hop]]
        link.left = max(0.0, link.left - rate)
        link.open -= 1


@inlined
def _set_rates(s, num_members):
    """Apply the new rates, and move each changed transfer in the heap to the time at which its last byte leaves."""
    for i in range(num_members):
        transfer = s.transfers[s.members[i]]
        if transfer.new_rate != transfer.rate:
            passed_s = s.clock[0] - transfer.since_s
            transfer.left_bytes = max(0.0, transfer.left_bytes - transfer.rate * passed_s)
            transfer.since_s, transfer.rate = s.clock[0], transfer.new_rate
            transfer.key = s.clock[0] + transfer.left_bytes / transfer.rate if transfer.rate > 0 else np.inf
            down(s, up(s, transfer.position))
