"""The breakdown of time, and the small parts it stands on."""

import time
from array import array
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import composed
import numpy as np
import psutil
import pytest
import torch

from hardware.real.control.counters import LocalCounters, SharedCounters
from hardware.real.cores.segment import Segment
from hardware.real.timing.breakdown import Ledger, break_down, shares_of
from hardware.real.timing.host_clock import HostClock, RunClock
from hardware.real.timing.meter import ANYONE, ASIDE, NEVER, STALLS, CommunicationMeter
from hardware.real.workers.parcel import Parcel
from harness.core.contract.counters import COUNTERS
from harness.core.contract.observation import Observation
from harness.runner.program.making import make_program

START_S = 1000.0


def broken_down(ledgers, alone=True):
    """Where rank 0 alone observes, or every rank, none of which waits for another."""
    shares = [1.0] + [0.0] * (len(ledgers) - 1) if alone else [1 / len(ledgers)] * len(ledgers)
    return break_down(ledgers, START_S, shares)


def ledger(collectives, finish=10.0, busy=100.0, pauses=(), messages=(), waits=(), group="0", stalls=()):
    """Times on the run's clock, for a run that starts at START_S; NEVER and ASIDE stay what they are."""

    def table(rows):
        return np.array(rows, dtype=float).reshape(-1, 4) + START_S

    shifted = [(begin + START_S, end + START_S) for begin, end in pauses]
    waited = np.array(waits, dtype=float).reshape(-1, 2) + START_S
    tables = {group: table(collectives), STALLS: table([(begin, begin, end, end) for begin, end in stalls])}
    return Ledger(START_S + finish, busy, shifted, tables, table(messages), waited, 8, None)


@pytest.mark.parametrize("alone", [True, False])
def test_the_compilation_of_any_rank_stops_the_whole_run(alone):
    compiling = ledger([], pauses=[(2.0, 6.0)])
    clock = broken_down([ledger([]), replace(compiling, pauses_for_all=compiling.pauses)], alone).clock
    assert clock.at(np.array([START_S + 10])).tolist() == [6]


def test_waiting_for_the_last_rank_is_idle_time_and_the_rest_is_communication():
    first = ledger([(1, 1, 4, 4)])
    last = ledger([(3, 3, 4, 4)])
    early, late = broken_down([first, last]).workers
    assert (early.idle_s, early.comm_s, early.compute_s) == pytest.approx((2, 1, 7))
    assert (late.idle_s, late.comm_s, late.compute_s) == pytest.approx((0, 1, 9))


def test_waiting_at_a_barrier_or_lock_is_idle_time_without_pauses():
    (report,) = broken_down([ledger([], waits=[(1, 3), (4, 8)], pauses=[(5, 6)])]).workers
    assert (report.idle_s, report.comm_s, report.compute_s, report.finish_s) == pytest.approx((5, 0, 4, 9))


def test_a_worker_that_need_not_wait_is_not_idle_afterwards():
    root = ledger([(1, 1, 2, 2)])  # a broadcast's root leaves before the others come
    late = ledger([(5, 5, 6, 6)])
    report = broken_down([root, late]).workers[0]
    assert (report.idle_s, report.comm_s) == pytest.approx((1, 0))


def test_communication_under_computation_is_hidden():
    both = [(1, 4, 5, 4.5)]  # called at 1, over at 4.5, waited for from 4 to 5
    breakdown = broken_down([ledger(both), ledger(both)])
    assert [(r.idle_s, r.comm_s) for r in breakdown.workers] == [pytest.approx((0, 1))] * 2
    assert breakdown.overlap_frac == pytest.approx(3 / 4)  # hidden / (hidden + exposed), as in a simulation


def test_buckets_are_exposed_only_while_computing_stalls_and_each_moment_counts_once():
    buckets = [(1, ASIDE, NEVER, 3), (4, ASIDE, NEVER, 7), (5, ASIDE, NEVER, 8)]
    breakdown = broken_down([ledger(buckets, stalls=[(6, 9)])])
    assert (breakdown.workers[0].comm_s, breakdown.workers[0].compute_s) == pytest.approx((2, 8))
    assert breakdown.overlap_frac == pytest.approx(4 / 6)


def test_a_stall_is_idle_time_until_the_last_rank_calls():
    early = ledger([(1, ASIDE, 6, 6)], stalls=[(2, 6)])
    report = broken_down([early, ledger([(5, ASIDE, 6, 6)])]).workers[0]
    assert (report.idle_s, report.comm_s) == pytest.approx((3, 1))


def test_a_stall_for_a_message_of_a_side_stream_is_communication():
    (report,) = broken_down([ledger([], messages=[(1, ASIDE, 5, 5)], stalls=[(3, 5), (7, 8)])]).workers
    assert (report.comm_s, report.idle_s) == pytest.approx((2, 0))


def test_a_wait_in_cpp_for_a_collective_is_counted_from_the_workers_last_call():
    buckets = [(1, NEVER, NEVER, 3), (4, NEVER, NEVER, 7), (5, NEVER, NEVER, 8)]
    report = broken_down([ledger(buckets)]).workers[0]
    assert report.comm_s == pytest.approx((3 - 1) + (7 - 5) + (8 - 7))


def test_background_communication_delays_no_worker():
    breakdown = broken_down([ledger([(1, ASIDE, 4, 4)])], alone=False)
    assert (breakdown.workers[0].comm_s, breakdown.overlap_frac) == (0, 1)


def with_routes(messages, calls, senders=(), stalls=()):
    """Return a ledger whose messages are these calls (name, tag, source, target), with the senders that were heard."""
    meter = CommunicationMeter()
    places = [meter.start(meter.messages, 0, (name, 8, "0", *route)) for name, *route in calls]
    for place, sender in zip(places, senders, strict=False):
        meter.hear(place, sender)
    return replace(ledger([], messages=messages, stalls=stalls), routes=meter.messages.routes.describe())


def test_waiting_for_the_other_side_of_a_message_is_idle_time():
    sender = with_routes([(3, 3, 4, 4), (5, 5, 8, 8)], [("send", 0, 0, 1)] * 2)
    receiver = with_routes([(1, 1, 4, 4), (7, 7, 8, 8)], [("recv", 0, 0, 1)] * 2)
    for report in broken_down([sender, receiver]).workers:
        assert (report.idle_s, report.comm_s, report.compute_s) == pytest.approx((2, 2, 6))


def test_a_send_that_ends_before_its_receive_begins_waits_for_nobody():
    sender = with_routes([(1, 1, 2, 2)], [("send", 0, 0, 1)])
    receiver = with_routes([(5, 5, 6, 6)], [("recv", 0, 0, 1)])
    for report in broken_down([sender, receiver]).workers:
        assert (report.idle_s, report.comm_s) == pytest.approx((0, 1))


def test_messages_are_matched_by_their_tags():
    sender = with_routes([(1, 1, 1, 1), (5, 5, 5, 5)], [("send", 1, 0, 1), ("send", 2, 0, 1)])
    receiver = with_routes([(2, 2, 6, 6), (6, 6, 7, 7)], [("recv", 2, 0, 1), ("recv", 1, 0, 1)])
    report = broken_down([sender, receiver]).workers[1]
    assert (report.idle_s, report.comm_s) == pytest.approx((3, 2))


def test_a_server_that_receives_from_anyone_is_idle_until_a_worker_sends():
    workers = [with_routes([(at, at, at + 1, at + 1)], [("send", 0, rank, 2)]) for rank, at in enumerate((7, 2))]
    server = with_routes([(0, 0, 3, 3), (0, 4, 8, 8)], [("recv_anysource", 0, ANYONE, 2)] * 2, senders=[1, 0])
    report = broken_down([*workers, server]).workers[2]
    assert (report.idle_s, report.comm_s) == pytest.approx((5, 2))


def test_a_stall_for_a_message_is_idle_time_until_it_is_sent():
    sender = with_routes([(4, 4, 5, 5)], [("send", 0, 0, 1)])
    receiver = with_routes([(1, ASIDE, 5, 5)], [("recv", 0, 0, 1)], stalls=[(2, 5)])
    report = broken_down([sender, receiver]).workers[1]
    assert (report.idle_s, report.comm_s) == pytest.approx((2, 1))


def test_messages_whose_other_side_is_unknown_count_as_communication():
    report = broken_down([ledger([], messages=[(1, 1, 3, 3), (4, 6, 7, 7)])], alone=False).workers[0]
    assert (report.comm_s, report.idle_s) == pytest.approx((3, 0))


def test_collectives_of_different_groups_are_not_matched_with_each_other():
    one, other = ledger([(1, 1, 2, 2)], group="left"), ledger([(5, 5, 6, 6)], group="right")
    assert [r.idle_s for r in broken_down([one, other]).workers] == [0, 0]


def test_a_pause_of_rank_0_is_not_charged_to_any_worker():
    observer = ledger([(1, 1, 2, 2), (7, 7, 8, 8)], pauses=[(3, 6)])
    waiter = ledger([(1, 1, 2, 2), (3, 3, 8, 8)])
    zero, one = broken_down([observer, waiter]).workers
    assert (zero.finish_s, one.finish_s) == (7, 7)
    assert (one.idle_s, one.comm_s) == pytest.approx((1, 2))


def test_a_pause_of_one_of_two_asynchronous_workers_counts_half():
    paused, other = ledger([], pauses=[(3, 6)]), ledger([])
    breakdown = broken_down([paused, other], alone=False)
    assert [report.finish_s for report in breakdown.workers] == [8.5, 8.5]
    assert [report.compute_s for report in breakdown.workers] == [7, 8.5]  # busy whenever it was not at rest
    rows = [Observation(time_s, START_S + host_s, 0, 0, torch.empty(0)) for time_s, host_s in ((3, 3), (4, 4), (4, 7))]
    assert [row.time_s for row in breakdown.on_its_clock(rows)] == [3, 3.5, 5.5]


def test_overlapping_pauses_never_delay_more_than_the_whole_run():
    ledgers = [ledger([], pauses=[(3, 6)]), ledger([], pauses=[(4, 8)]), ledger([], pauses=[(5, 7)])]
    reports = break_down(ledgers, START_S, [0.5, 0.5, 1.0]).workers  # two workers and a server
    assert [report.finish_s for report in reports] == pytest.approx([3 + 0.5 + 0 + 0 + 0 + 0.5 + 2] * 3)


@pytest.mark.parametrize(
    ("chosen", "workers", "shares"),
    [
        (["algorithm=all_reduce"], 3, [1, 0, 0]),
        (["algorithm=gossip"], 3, [1 / 3] * 3),
        (["algorithm=parameter_server", "algorithm.consistency=asynchronous"], 2, [0.5, 0.5, 1]),
    ],
)
def test_each_ranks_pauses_delay_the_expected_fraction_of_the_run(chosen, workers, shares):
    ranks = ["hardware=sim_ethernet", f"hardware.num_workers={workers}", "problem=digits_mlp"]
    assert shares_of(make_program(composed.setup(*chosen, *ranks, "tracking=none")), 3) == shares


def test_compute_communication_and_idle_time_sum_to_the_finish_time():
    report = broken_down([ledger([(0, 0, 10, 10)], busy=50.0)]).workers[0]
    assert report.compute_s + report.comm_s + report.idle_s == pytest.approx(report.finish_s)


def test_without_collectives_there_is_no_overlap():
    assert broken_down([ledger([])]).overlap_frac is None


class SlowArray(array):
    """Gives other threads every chance to come between a look at its length and what follows."""

    def __len__(self):
        length = super().__len__()
        time.sleep(1e-4)
        return length


def test_the_meter_loses_no_operation_of_concurrent_threads():
    meter = CommunicationMeter()
    meter.messages.times = SlowArray("d")
    with ThreadPoolExecutor(4) as threads:
        places = list(threads.map(lambda _: meter.start(meter.messages, 3), range(100)))
    assert sorted(places) == list(range(0, 400, 4))
    assert (meter.messages.table().shape, meter.sent_bytes) == ((100, 4), 300)


def test_a_cleared_meter_has_no_records_and_no_bytes():
    meter = CommunicationMeter()
    meter.finish(meter.messages, meter.start(meter.messages, 3), 0.0)
    meter.clear()
    assert (meter.messages.table().shape, meter.sent_bytes) == ((0, 4), 0)


def test_the_clock_stands_still_in_a_pause():
    clock = HostClock(time.perf_counter())
    before_s = clock.now()
    with clock.paused():
        time.sleep(0.05)
    (begin_s, end_s), after_s = clock.pauses[0], time.perf_counter()
    assert end_s - begin_s >= 0.05
    assert before_s <= clock.now() <= before_s + (time.perf_counter() - clock.start_s) - 0.05
    assert RunClock(clock.start_s, [clock.pauses], [1.0]).at(np.array(after_s)) <= after_s - clock.start_s - 0.05


@pytest.mark.parametrize("make", [LocalCounters, lambda: SharedCounters(Segment(8 * len(COUNTERS)))])
def test_adding_to_a_counter_returns_its_previous_value(make):
    counters = make()
    assert [counters.add("samples", 3), counters.add("samples", 4), counters.add("updates", 1)] == [0, 3, 0]
    assert (counters.value("samples"), counters.value("dealt")) == (7, 0)


def test_reading_a_shared_counter_and_a_swap_that_fails_take_no_lock():
    counters = SharedCounters(Segment(8 * len(COUNTERS)))
    assert counters.swap("step", 0, 2) == 2
    del counters._lock
    assert (counters.add("step", 0), counters.swap("step", 0, 3)) == (2, 2)


@pytest.mark.linux("robust mutexes")
def test_shared_counters_lock_no_file(monkeypatch):
    counters = SharedCounters(Segment(8 * len(COUNTERS)))
    monkeypatch.delattr("fcntl.lockf")
    assert [counters.count(4, 1, alone=False) for _ in range(2)] == [(0, 0), (4, 1)]


def test_shared_counters_work_on_a_system_without_robust_mutexes(monkeypatch):
    monkeypatch.setattr("hardware.real.cores.mutex._RobustMutex.initialize", lambda self: False)
    counters = SharedCounters(Segment(8 * len(COUNTERS)))
    assert [counters.add("dealt", 4) for _ in range(2)] == [0, 4]


def test_a_parcel_round_trips_its_content():
    content = {
        "weights": torch.arange(6.0).view(2, 3).T,
        "flags": torch.tensor([True, False]),
        "half": torch.tensor(1.5, dtype=torch.bfloat16),
        "empty": torch.zeros(0, 3),
        "array": np.arange(4),
        "parameter": torch.nn.Parameter(torch.ones(2)),
        "text": "x",
    }
    parcel = Parcel(content)
    opened = parcel.open()
    parcel.close()
    assert list(opened) == list(content)
    for name in ("weights", "flags", "half", "empty", "parameter"):
        assert torch.equal(opened[name], content[name]) and opened[name].dtype == content[name].dtype
    assert np.array_equal(opened["array"], content["array"])
    assert opened["parameter"].requires_grad


def test_a_parcel_cannot_be_corrupted():
    parcel = Parcel(torch.zeros(4))
    parcel.open().fill_(1.0)
    assert parcel.open().sum() == 0


def test_shared_memory_segments_leak_no_file_descriptor():
    before = psutil.Process().num_fds()
    segment = Segment(4096)
    assert segment.grow(10) == 4096 and segment.append(memoryview(b"abc")) == 4160
    assert bytes(segment.map(3, 0)) == bytes(3)
    del segment
    assert psutil.Process().num_fds() == before
