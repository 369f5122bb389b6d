"""The records of a real run stay small and give the same shares of time, and no wait or counter runs out."""

import threading
import time
from array import array
from types import SimpleNamespace

import numpy as np
import pytest
import torch.distributed as dist

from hardware.real.timing import host_clock, stopwatch, thinning, waits
from hardware.real.timing.breakdown import Ledger, break_down
from hardware.real.timing.meter import ANYONE, CommunicationMeter, Log
from hardware.real.workers.messages import Arrived
from hardware.real.world import world_store
from hardware.real.world.member import StoreLine
from hardware.real.world.world_clock import WorldClock
from hardware.real.world.world_store import StoreCounters, WorldStore

START_S = 1000.0


@pytest.fixture
def host(monkeypatch):
    """A host whose time is `host.now_s`."""
    host = SimpleNamespace(now_s=START_S, perf_counter=lambda: host.now_s)
    for module in (host_clock, stopwatch, waits):
        monkeypatch.setattr(module, "time", host)
    return host


@pytest.fixture
def store():
    return dist.HashStore()


def limit_rows(monkeypatch, rows):
    monkeypatch.setattr(thinning, "FIRST_ROWS", rows)
    monkeypatch.setattr(thinning, "KEPT_ROWS", rows)
    monkeypatch.setattr(thinning, "FEWEST_WINDOWS", 4)
    monkeypatch.setattr(host_clock, "FIRST_PAUSES", 0)


def record_rank(host, rank, steps, unit_s):
    """Return the ledger of one of two ranks. Rank 1 slows down over the run, and rank 0 pauses in every step."""
    random = np.random.default_rng(0)
    compute_s = random.exponential(unit_s, (steps, 2)) * np.linspace([1, 1], [1, 6], steps)
    compute_s[steps // 2, 0] += steps * unit_s  # as for a checkpoint
    host.now_s = START_S
    meter = CommunicationMeter()
    log = meter.collectives["all"] = Log()
    clock = host_clock.HostClock(START_S)
    waited = waits.Waits()
    for own_s in compute_s.tolist():
        with waited.for_data(meter.stopwatch):
            host.now_s += unit_s / 2
        end_s = host.now_s + max(own_s[0] + unit_s, own_s[1]) + unit_s
        host.now_s += own_s[rank]
        if rank == 0:
            with clock.paused():
                host.now_s += unit_s
        place = meter.start(log, 4)
        host.now_s = end_s
        meter.finish(log, place)
    tables = {"all": log.table()}, meter.messages.table(), waited.table()
    thinned = meter.describe_thinning(waited.thinner, clock.thinner)
    return Ledger(end_s, np.inf, clock.pauses, *tables, 0, None, is_for_data=waited.is_for_data(), thinned=thinned)


@pytest.mark.slow
@pytest.mark.parametrize("unit_s", [3e-5, 100.0])
def test_thinned_records_give_the_run_time_and_the_shares_of_complete_ones(monkeypatch, host, unit_s):
    complete = [record_rank(host, rank, 30_000, unit_s) for rank in range(2)]
    limit_rows(monkeypatch, 4096)
    thinned = [record_rank(host, rank, 30_000, unit_s) for rank in range(2)]
    assert complete[0].thinned is None
    assert max(len(thinned[0].collectives["all"]), len(thinned[0].waits)) <= 2 * 4096
    assert len(thinned[0].pauses) <= 3 * 4096
    reports = [break_down(each, START_S, [1.0, 0.0]).workers for each in (complete, thinned)]
    for exact, sampled in zip(*reports, strict=True):
        assert sampled.finish_s == pytest.approx(exact.finish_s, rel=1e-9)
        for name in ("compute_s", "comm_s", "idle_s", "data_s"):
            # two standard errors of a share among 2,500 instants
            assert getattr(sampled, name) == pytest.approx(getattr(exact, name), abs=0.02 * exact.finish_s)


def record_pushes(host, rank, steps):
    """Return the ledger of worker 0 or 1, which push in turn, or of their server, which waits for any push."""
    unit_s = 3e-5
    host.now_s = START_S
    meter = CommunicationMeter()
    log = meter.messages
    for step, compute_s in enumerate(np.random.default_rng(0).exponential(3 * unit_s, steps).tolist()):
        sender = step % 2
        place = meter.start(log, 0, ("recv_anysource", 4, "0", 0, ANYONE, 2)) if rank == 2 else None
        host.now_s += compute_s
        if rank == sender:
            place = meter.start(log, 4, ("send", 4, "0", 0, rank, 2))
        host.now_s += unit_s
        if place is not None:
            meter.finish(log, place)
        if rank == 2:
            meter.hear(place, sender)
    records = {"thinned": meter.describe_thinning(), "routes": log.routes.describe()}
    return Ledger(host.now_s, np.inf, [], {}, log.table(), np.zeros((0, 2)), 0, None, **records)


def test_thinned_messages_still_tell_waiting_from_communication(monkeypatch, host):
    limit_rows(monkeypatch, 4096)
    ledgers = [record_pushes(host, rank, 30_000) for rank in range(3)]
    assert max(len(ledger.messages) for ledger in ledgers) <= 2 * 4096
    server = break_down(ledgers, START_S, [0.0] * 3).workers[2]
    # A push takes a third of the mean wait for it. The tolerance is that of the shares above.
    assert server.idle_s / server.finish_s == pytest.approx(0.75, abs=0.02)
    assert server.comm_s / server.finish_s == pytest.approx(0.25, abs=0.02)


def test_an_operation_may_end_or_be_waited_for_after_many_others(monkeypatch, host):
    limit_rows(monkeypatch, 32)
    meter = CommunicationMeter()
    log = meter.messages
    pending = meter.start(log, 1)
    done = []
    for _ in range(1000):
        host.now_s += 1.0
        done.append(meter.start(log, 1))
        meter.complete(log, done[-1])
    for place in [*done, pending]:
        meter.finish(log, place)
    assert len(log.table()) <= 64 and meter.sent_bytes == 1001
    assert log.table()[0].tolist() == [START_S, START_S, host.now_s, host.now_s]
    assert (log.table()[:, 0] == START_S + log.list_places() // 4).all()


def test_a_gpus_stopwatch_keeps_only_the_readings_that_are_needed(monkeypatch, host):
    monkeypatch.setattr(stopwatch, "NEW_READINGS", 64)
    monkeypatch.setattr(stopwatch, "MAX_PENDING", 8)

    def record():
        at_s = host.now_s * (1 + 1e-5)
        return SimpleNamespace(at_s=at_s, query=lambda: True, elapsed_time=lambda end: 1e3 * (end.at_s - at_s))

    watch = stopwatch.StreamStopwatch(record, lambda: None)
    needed = array("d")
    watch.keep_readings(lambda: [needed])
    times_s = START_S + np.cumsum(np.random.default_rng(0).exponential(5.0, 2000))
    for number, host.now_s in enumerate(times_s):
        note = watch.now()
        if number % 100 == 0:
            needed.append(note)
    assert len(watch._seconds) < 100 and len(watch._compared_s) < 150
    np.testing.assert_allclose(watch.seconds(np.array(needed)), times_s[::100], rtol=0, atol=1e-6)


def test_a_wait_without_a_limit_outlasts_the_limit_that_torch_needs(monkeypatch, store):
    monkeypatch.setattr(world_store, "FOREVER_S", 0.01)
    ranks = WorldStore(store)
    timer = threading.Timer(0.1, ranks.put, ("late", 7))
    timer.start()
    assert ranks.take("late") == 7
    timer.join()
    with pytest.raises(TimeoutError):
        ranks.wait("never", 0.01)


@pytest.mark.parametrize("amounts", [(2**29, 1), (1, 2**26), (10**13, 10**11)])
def test_ranks_count_more_samples_and_updates_than_one_number_holds(store, amounts):
    ranks = [StoreCounters(WorldStore(store)) for _ in range(2)]
    for number in range(40):
        assert ranks[number % 2].count(*amounts) == (number * amounts[0], number * amounts[1])
    assert StoreCounters(WorldStore(store)).value("updates") == 40 * amounts[1]


def test_barriers_leave_no_keys_behind(store):
    job = SimpleNamespace(crew=SimpleNamespace(num_workers=1), clocks=["here"])
    line = StoreLine(WorldStore(store), 0, job, None, None)
    for _ in range(50):
        line.ask(Arrived("meet"))
    assert store.num_keys() < 5


def test_another_host_converts_times_during_the_run_as_it_will_at_the_end(monkeypatch, store):
    monkeypatch.setattr("hardware.real.world.world_clock.REST_S", 1000.0)
    leader, other = (WorldClock(WorldStore(store), rank, ["here", "there"]) for rank in range(2))
    now_s = time.perf_counter()
    other.readings = [(now_s - 1000, 100.0, 0.0)]  # the offset has since drifted to 0
    past_s = np.array([now_s - 500])
    with leader.answer_in_background():
        midway_s = other.convert_midway(past_s)
    assert other.convert_midway(past_s) == midway_s  # it does not ask again so soon
    other.readings.append((now_s + 1000, 300.0, 0.0))
    assert other.of_rank_0(past_s) == midway_s == pytest.approx(past_s + 50, abs=5)
    assert store.num_keys() < 5
