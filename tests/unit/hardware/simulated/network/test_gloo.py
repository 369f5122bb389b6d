"""Gloo's latencies: what real gloo took between four hosts whose every frame came 20 ms late, in whole latencies.

The measured medians were 3 to 14 % higher, by the time that processes need to wake up.
"""

import gzip
import json
from dataclasses import replace
from functools import partial

import numpy as np
import pytest
import torch
import torch.distributed as dist
from simulated_networks import ALPHA, BANDWIDTH, PAYLOAD, carried
from simulated_ranks import compute_for, execute, results

from hardware.simulated.network import plans
from hardware.simulated.network.gloo import Gloo
from hardware.simulated.network.topologies import Switch

LATENCY_S = 0.5
GLOO = Gloo({}, 2**20, segments=2, in_flight=2, setup_s=0.0, overhead_s=0.0, efficiency=1.0)


def parts():
    return [torch.zeros(1) for _ in range(4)]


def at_once(number):
    return [dist.all_reduce(torch.ones(4), async_op=True) for _ in range(number)]


def wait_for(works):
    for work in works:
        work.wait()


def late(worker, rank, call):
    """Let one rank begin three latencies after the others."""
    if worker.rank == rank:
        compute_for(worker, 3 * LATENCY_S)
    call(worker.rank)


def message(rank, receives=lambda: dist.recv(torch.ones(4), 0), numbers=4):
    if rank == 0:
        dist.send(torch.ones(numbers), 1)
    if rank == 1:
        receives()


def from_anyone(rank):
    message(rank, lambda: dist.recv(torch.ones(4)))


MEASURED = {  # latencies until each rank has all it receives; None where it also sends, which ends when it has left
    "all_reduce": (lambda _: dist.all_reduce(torch.ones(4)), [12, 12, 12, 12]),
    "all_gather": (lambda _: dist.all_gather(parts(), torch.ones(1)), [6, 6, 6, 6]),
    "reduce_scatter": (lambda _: dist.reduce_scatter_single(torch.ones(1), torch.ones(4)), [12, 12, 12, 12]),
    "broadcast": (lambda _: dist.broadcast(torch.ones(4), 0), [None, None, 2, 3]),
    "reduce": (lambda _: dist.reduce(torch.ones(4), 0), [8, None, None, None]),
    "gather": (lambda w: dist.gather(torch.ones(1), parts() if w.rank == 0 else None), [2, None, None, None]),
    "scatter": (lambda w: dist.scatter(torch.ones(1), parts() if w.rank == 0 else None), [None, 2, 2, 2]),
    "all_to_all": (lambda _: dist.all_to_all_single(torch.ones(4), torch.ones(4)), [2, 2, 2, 2]),
    "barrier": (lambda _: dist.barrier(), [4, 4, 4, 4]),
    "eight all-reduces at once": (lambda _: wait_for(at_once(8)), [48] * 4),
    "barrier behind four all-reduces": (lambda _: at_once(4) and dist.barrier(), [28] * 4),
    "message": (lambda w: message(w.rank), [None, 2, 0, 0]),
    "message, received late": (lambda w: late(w, 1, message), [None, 5, 0, 0]),
    "message, sent late": (lambda w: late(w, 0, message), [None, 4, 0, 0]),
    "message from anyone": (lambda w: from_anyone(w.rank), [None, 3, 0, 0]),
    "message from anyone, sent late": (lambda w: late(w, 0, from_anyone), [None, 6, 0, 0]),
}


@pytest.mark.parametrize("case", MEASURED)
def test_gloo_takes_as_many_latencies_as_measured(case):
    call, latencies = MEASURED[case]

    def body(worker):
        call(worker)
        return worker.clock.now() / LATENCY_S

    found = results(body, 4, network=Switch({}, {}, LATENCY_S, 1e30), protocol=GLOO)
    for rank, expected in enumerate(latencies):
        assert expected is None or found[rank] == pytest.approx(expected), rank


@pytest.mark.parametrize(("kind", "num_segments"), [("all_gather", 6), ("all_reduce", 12)])
def test_every_segment_of_a_ring_has_an_envelope(kind, num_segments):
    protocol = replace(GLOO, efficiency=0.5, envelope_bytes=400.0)
    plan = protocol.plan(kind, np.arange(4), 8000.0, 0, None)
    (ends,), _ = carried(Switch({}, {}, 0.0, 1e3), 4, [(0.0, plan, range(4))])
    assert ends == pytest.approx(num_segments * (1000 / 0.5 + 400) / 1e3)


@pytest.mark.parametrize(("numbers", "latencies"), [(4, [1, 2]), (5, [2, 2])])
def test_a_buffered_send_does_not_block(numbers, latencies):
    """It only waits for its receiver's notice (gloo/transport/tcp/pair.cc: a send ends when it is written)."""

    def body(worker):
        message(worker.rank, lambda: dist.recv(torch.ones(numbers), 0), numbers)
        return worker.clock.now() / LATENCY_S

    found = results(body, 2, network=Switch({}, {}, LATENCY_S, 1e30), protocol=replace(GLOO, buffer_bytes=16))
    assert found == pytest.approx(latencies)


@pytest.mark.parametrize("num_ranks", [2, 4, 8, 32])
def test_a_broadcast_sends_to_all_children_at_once(num_ranks):
    """Rank i of the root's k children has k - i of its own: k, k - 1, ... payloads leave a card one after the other."""
    network, k = Switch({}, {}, ALPHA, BANDWIDTH), num_ranks.bit_length() - 1
    plan = GLOO.plan("broadcast", network.hosts(num_ranks), PAYLOAD, 0, None)
    ((ends,), _) = carried(network, num_ranks, [(0.0, plan, range(num_ranks))], shortcuts=True)
    assert max(ends) == pytest.approx((k + 1) * ALPHA + k * (k + 1) / 2 * PAYLOAD / BANDWIDTH, rel=1e-9)


def test_a_reduce_pipelines_its_segments():
    """Four real hosts took 191 ms for 1 MiB at 100 Mb/s and 10 ms; whole parts in turn would take 214."""
    network = Switch({}, {}, 0.01, 1.25e7)
    plan = replace(GLOO, efficiency=0.941).plan("reduce", network.hosts(4), 2**20, 0, None)
    ((ends,), _) = carried(network, 4, [(0.0, plan, range(4))], shortcuts=True)
    assert max(ends) == pytest.approx(0.191, rel=0.03)


@pytest.mark.parametrize(("cores", "turns"), [(None, 1), (8, 1), (3, 2), (1, 4)])
def test_cores_handle_small_transfers_one_by_one_and_workers_take_turns_on_them(cores, turns):
    """An all-reduce of four ranks has twelve segments, and a barrier two steps."""

    def body(worker):
        times_s = []
        for call in (lambda: dist.all_reduce(torch.ones(64)), dist.barrier, lambda: compute_for(worker, 1.0)):
            begin_s = worker.clock.now()
            call()
            times_s.append(worker.clock.now() - begin_s)
        return times_s

    found = results(body, 4, network=Switch({}, {}, 0.0, 1e9), protocol=replace(GLOO, gap_s=1.0), cores=cores)
    assert found[0] == pytest.approx([12 * turns, 2 * turns, turns])


WINDOW = replace(GLOO, window_bytes=3 * 2**20)


def test_a_connection_moves_one_tcp_window_per_round_trip():
    """Measured between two hosts, 50 and 100 ms apart, with Linux's usual buffers: 21 to 22 latencies."""

    def body(worker):
        numbers = 30 * 2**18
        message(worker.rank, lambda: dist.recv(torch.ones(numbers), 0), numbers)
        return worker.clock.now() / LATENCY_S

    network = Switch({}, {}, LATENCY_S, 1e30)
    assert results(body, 2, network=network, protocol=WINDOW)[1] == pytest.approx(1 + 2 * 10 + 1)


@pytest.mark.parametrize("shortcuts", [True, False])
def test_bandwidth_that_a_tcp_window_cannot_use_goes_to_other_transfers(shortcuts):
    """Two messages leave rank 0, over 10 MB/s: one has no more than 1 MB for each round trip of 1 s."""
    network = Switch({}, {}, latency_s=0.5, bandwidth_bytes_per_s=1e7)
    small, large = (replace(plans.message(size), window_bytes=1e6) for size in (9e5, 4e6))
    jobs = [(0.0, large, [0, 1]), (0.0, small, [0, 2])]
    ends, _ = carried(network, 3, jobs, shortcuts)
    assert max(ends[0]) == pytest.approx(4 + 0.5)
    assert max(ends[1]) == pytest.approx(0.1 + 0.5)
    (alone,), _ = carried(network, 2, jobs[:1], shortcuts)
    assert max(alone) == pytest.approx(4 + 0.5)


SLOW = replace(GLOO, first_window_bytes=4)


def test_a_large_message_waits_until_the_tcp_window_has_grown():
    """28 bytes leave as 4, 8 and 16 in three round trips, and then at once, since the connection keeps its window."""

    def body(worker):
        ends = []
        for numbers in (1, 7, 4):
            message(worker.rank, lambda count=numbers: dist.recv(torch.ones(count), 0), numbers)
            dist.barrier()
            ends.append(worker.clock.now() / LATENCY_S)
        return ends

    (ends, _) = results(body, 2, network=Switch({}, {}, LATENCY_S, 1e30), protocol=SLOW)
    message_and_barrier = 4
    assert ends == pytest.approx([message_and_barrier, 2 * message_and_barrier + 4, 3 * message_and_barrier + 4])


def test_the_first_all_reduce_is_slower_by_the_measured_amount():
    """Between four hosts 10 ms apart, at 1 Gb/s, the first one of 1.2 MB took 82 ms longer than the second."""

    def body(worker):
        ends = [0.0]
        for _ in range(2):
            dist.all_reduce(torch.ones(303_114))
            ends.append(worker.clock.now())
        return ends[1] - (ends[2] - ends[1])

    protocol = replace(GLOO, first_window_bytes=14_480, efficiency=0.941)
    (longer_s, *_) = results(body, 4, network=Switch({}, {}, 0.01, 1.25e8), protocol=protocol)
    assert longer_s == pytest.approx(0.082, rel=0.1)  # the real runs differ by as much


def test_a_window_that_covers_a_round_trip_adds_no_slow_start():
    """A window that covers what the link carries in a round trip is never waited for."""

    def body(worker):
        message(worker.rank, lambda: dist.recv(torch.ones(1000), 0), 1000)
        return worker.clock.now()

    network = Switch({}, {}, LATENCY_S, 4 / (2 * LATENCY_S))
    assert results(body, 2, network=network, protocol=SLOW) == results(body, 2, network=network, protocol=GLOO)


def test_communication_takes_core_time_from_computing():
    """An all-reduce beside 10 s of computing needs the core for half of its time, and 0.25 s to begin."""

    def overlapped(worker):
        compute_for(worker, 1.0)
        work = dist.all_reduce(torch.ones(4, dtype=torch.float64), async_op=True)
        compute_for(worker, 10.0)
        work.wait()
        return worker.clock.now()

    def alone(worker):
        dist.all_reduce(torch.ones(4, dtype=torch.float64))
        return worker.clock.now()

    def ends_s(body, **settings):
        (first, second) = results(body, 2, protocol=replace(GLOO, **settings))
        assert first == second
        return first

    exchange_s = ends_s(alone)
    assert exchange_s == ends_s(alone, after_computing_s=0.25, core_share=0.5) and 0 < exchange_s < 10
    assert ends_s(overlapped) == 11.0
    expected_s = 11.25 + exchange_s / 2
    assert ends_s(overlapped, after_computing_s=0.25, core_share=0.5) == pytest.approx(expected_s)


def test_concurrent_operations_each_take_their_fraction_of_a_core():
    """Both messages take 1 s, beside computing or before it."""

    def body(worker, computes_s):
        works = [dist.isend(torch.ones(4), 1 - worker.rank), dist.irecv(torch.ones(4), 1 - worker.rank)]
        compute_for(worker, computes_s)
        wait_for(works)
        return worker.clock.now()

    settings = {"network": Switch({}, {}, LATENCY_S, 1e30), "protocol": replace(GLOO, core_share=1.0)}
    assert results(partial(body, computes_s=10.0), 2, **settings) == [12.0, 12.0]
    assert results(partial(body, computes_s=0.0), 2, **settings) == [1.0, 1.0]


@pytest.mark.parametrize(
    ("computes_s", "slice_s", "answered_s"), [(10.0, 0.0, 2.0), (10.0, 4.0, 4.5), (3.0, 4.0, 3.5), (0.0, 4.0, 2.0)]
)
def test_a_background_activity_waits_for_the_core_of_a_worker_that_computes(computes_s, slice_s, answered_s):
    """The question arrives after 1 s and can be answered at once, after a slice, or when the worker is done."""

    def body(worker):
        number = torch.ones(1)
        if worker.rank == 1:
            dist.send(number, 0)
            dist.recv(number, 0)
        else:
            worker.asynchronous.background(lambda: (dist.recv(number, 1), dist.send(number, 1)))
            compute_for(worker, computes_s)
        return worker.clock.now()

    network = Switch({}, {}, LATENCY_S, 1e30)
    assert results(body, 2, network=network, protocol=replace(GLOO, slice_s=slice_s))[1] == pytest.approx(answered_s)


def test_background_work_starts_between_batches_and_takes_the_workers_core_time():
    """The question arrives after 1 s, in a step of 3 s. Its answer takes 2 s of the core, and 0.5 s on the way."""

    def body(worker):
        number = torch.ones(1)
        if worker.rank == 1:
            dist.send(number, 0)
            dist.recv(number, 0)
            return worker.clock.now()
        worker.asynchronous.background(lambda: (dist.recv(number, 1), compute_for(worker, 2.0), dist.send(number, 1)))
        for _ in range(3):
            compute_for(worker, 3.0)
            worker._place.dealt(0)
        return worker.clock.now()

    network = Switch({}, {}, LATENCY_S, 1e30)
    assert results(body, 2, network=network, protocol=replace(GLOO, slice_s=100.0)) == pytest.approx([11.0, 5.5])


@pytest.mark.parametrize(
    ("settings", "longer_s"),
    [
        ({"call_s": 0.25}, 0.5),
        ({"skew": 0.1}, 0.4),
        ({"after_computing_s": 0.25}, 0.25),
        ({"after_computing_s": 100.0}, 2.0),  # 4 s of computing cannot drive that much out of the caches
        ({"own_byte_s": {"all_reduce": 0.125}}, 4.0),
    ],
)
def test_gloo_settings_add_the_expected_time_to_all_reduces_after_long_computing(settings, longer_s):
    def body(worker):
        compute_for(worker, 4.0)
        for _ in range(2):
            dist.all_reduce(torch.ones(4))
        return worker.clock.now()

    plain_s, costly_s = (results(body, 2, protocol=each)[0] for each in (GLOO, replace(GLOO, **settings)))
    assert costly_s - plain_s == pytest.approx(longer_s)


def test_a_single_rank_pays_the_call_overhead_but_never_waits():
    def body(worker):
        compute_for(worker, 4.0)
        dist.all_reduce(torch.ones(4))
        return worker.clock.now()

    protocol = replace(GLOO, call_s=0.25, skew=0.1, own_setup_s={"all_reduce": 1.0}, own_byte_s={"all_reduce": 1.0})
    assert results(body, 1, protocol=protocol) == [4.25]


@pytest.mark.parametrize(("transport", "computing_s"), [("gloo", 4.25), ("shared_memory", 4.0)])
def test_the_timeline_shows_the_call_and_the_skew_of_an_all_reduce(transport, computing_s, tmp_path):
    def body(worker):
        compute_for(worker, 4.0)
        dist.all_reduce(torch.ones(4))

    done = execute(body, 2, protocol=replace(GLOO, call_s=0.25, skew=0.1, transport=transport))
    done.timeline(tmp_path / "timeline.json.gz")
    events = json.loads(gzip.decompress((tmp_path / "timeline.json.gz").read_bytes()))["traceEvents"]
    seconds = {each["name"]: each["dur"] / 1e6 for each in events if each["ph"] == "X" and each["pid"] == 0}
    assert seconds["wait for all_reduce"] == pytest.approx(0.4)
    assert seconds["all_reduce"] == pytest.approx(done.run_s - computing_s - 0.4, abs=1e-6)
