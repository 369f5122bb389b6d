"""The timeline of a real run: it says when, what the breakdown of time says how long."""

import numpy as np
import perfetto
import pytest
from small_runs import run

from hardware.real.timing import timeline
from hardware.real.timing.breakdown import Details, Ledger, break_down
from hardware.real.timing.host_clock import RunClock
from hardware.real.timing.meter import ANYONE, ASIDE, NEVER
from hardware.timeline import LOCK, exposed, merged

START_S, KEPT = 1000.0, 100


def ledger(collectives=(), messages=(), calls=(), waits=(), pauses=(), steps=(), kernels=None, finish=10.0, kept=KEPT):
    """Times on the run's clock, in seconds; `calls` are those of messages."""
    collectives, messages = (np.array(rows, dtype=float).reshape(-1, 4) for rows in (collectives, messages))
    details = Details(
        kept,
        np.array(steps, dtype=float) + START_S,
        None if kernels is None else np.array(kernels, dtype=float) + START_S,
        {"0": [("allreduce", 8)] * min(kept, len(collectives))},
        calls,
        [LOCK] * len(waits),
    )
    return Ledger(
        START_S + finish,
        100.0,
        [(begin + START_S, end + START_S) for begin, end in pauses],
        {"0": collectives + START_S},
        messages + START_S,
        np.array(waits, dtype=float).reshape(-1, 2) + START_S,
        8,
        None,
        details=details,
    )


def written(path, ledgers, shares=None):
    """Slices of each worker, by category: name, begin and end in seconds."""
    clock = RunClock(START_S, [each.pauses for each in ledgers], shares or [1.0] + [0.0] * (len(ledgers) - 1))
    timeline.write(path / "timeline.json.gz", ledgers, clock, [f"worker {rank}" for rank in range(len(ledgers))])
    found = [{} for _ in ledgers]
    for each in perfetto.slices(perfetto.read(path / "timeline.json.gz")):
        times_s = [each["ts"] / 1e6, (each["ts"] + each["dur"]) / 1e6]
        found[each["pid"]].setdefault(each["cat"], []).append((each["name"], *np.round(times_s, 6).tolist()))
    return found


def test_an_early_rank_waits_for_the_last(tmp_path):
    early, late = written(tmp_path, [ledger([(1, 1, 4, 4)], steps=[0, 5]), ledger([(3, 3, 4, 4)], steps=[0, 6])])
    assert early["step"] == [("step 0", 0, 5), ("step 1", 5, 10)]
    assert early["compute"] == [("compute", 0, 1), ("compute", 4, 10)]
    assert early["wait"] == [("wait for all_reduce", 1, 3)]
    assert early["communication"] == late["communication"] == [("all_reduce", 3, 4)]
    assert late["compute"] == [("compute", 0, 3), ("compute", 4, 10)] and "wait" not in late


def test_a_message_begins_when_both_sender_and_receiver_have_called(tmp_path):
    receives = [("recv", 4, "0", 7, 1, 0), ("recv_anysource", 4, "0", 7, ANYONE, 0)]
    sends = [("send", 4, "0", 7, 0, 1), ("send", 4, "0", 7, 1, 0)]
    receiver = ledger(messages=[(1, 2, 5, 5), (6, 6, 7, 7)], calls=receives)
    sender = ledger(messages=[(2, 2, 3, 3), (4, 4, 4.5, 4.5)], calls=sends)
    zero, one = written(tmp_path, [receiver, sender])
    assert zero["communication"] == [("receive", 4, 5), ("receive", 6, 7)]
    assert zero["wait"] == [("wait for receive", 2, 4)]  # it computed from 1 to 2, while nobody sent
    assert one["communication"] == [("send", 2, 3), ("send", 4, 4.5)]  # which waits for no receiver


def test_a_pause_has_zero_length_in_the_timeline_and_records_its_wall_time(tmp_path):
    (alone,) = written(tmp_path, [ledger(waits=[(7, 8)], pauses=[(2, 5)])])
    assert alone == {
        "compute": [("compute", 0, 4), ("compute", 5, 7)],
        "wait": [("pause", 2, 2), ("wait for a lock", 4, 5)],
    }
    (pause, _) = perfetto.slices(perfetto.read(tmp_path / "timeline.json.gz"), "wait")
    assert pause["args"]["host_us"] == 3e6


def test_kernel_calls_of_threads_appear_as_compute_in_the_timeline(tmp_path):
    (alone,) = written(tmp_path, [ledger(kernels=[(0, 2), (2, 3), (4, 9)])])
    assert alone == {"compute": [("compute", 0, 3), ("compute", 4, 9)]}


def test_overlapped_communication_ends_at_its_completion_not_at_its_wait(tmp_path):
    operations = [(1, 4, 4, 3), (5, NEVER, NEVER, 6), (7, ASIDE, 9, 8)]
    (alone,) = written(tmp_path, [ledger(operations)])
    assert [times_s for _, *times_s in alone["communication"]] == [[1, 3], [5, 6], [7, 8]]


def test_dropped_events_are_not_in_the_timeline(tmp_path):
    reduces = [(time_s, time_s, time_s + 0.5, time_s + 0.5) for time_s in range(1, 9)]
    one, other = written(tmp_path, [ledger(reduces, kept=3), ledger(reduces)])
    assert len(one["communication"]) == len(other["communication"]) == 3
    assert max(begin_s for _, begin_s, _ in other["compute"]) < 4
    (end,) = (event for event in perfetto.read(tmp_path / "timeline.json.gz") if event["ph"] == "i")
    assert end["ts"] == 4e6


def test_the_timeline_adds_up_to_the_time_breakdown(tmp_path):
    rng = np.random.default_rng(0)
    ledgers = []
    for _ in range(3):
        called = np.arange(1, 30) + rng.uniform(0, 0.5, 29)
        over = np.arange(1, 30) + rng.uniform(0.5, 0.9, 29)
        ledgers.append(ledger(np.column_stack([called, called, over, over]), finish=40.0))
    reports = break_down(ledgers, START_S, [1.0, 0.0, 0.0]).workers
    for report, lanes in zip(reports, written(tmp_path, ledgers), strict=True):
        lengths_s = [sum(end - begin for _, begin, end in lanes[lane]) for lane in ("compute", "communication", "wait")]
        assert lengths_s == pytest.approx([report.compute_s, report.comm_s, report.idle_s], abs=1e-3)


def test_exposed_returns_the_parts_of_intervals_outside_of_busy_ones():
    busy = merged(np.array([[5.0, 6.0], [1.0, 2.0], [2.0, 3.0]]))
    assert busy.tolist() == [[1, 3], [5, 6]]
    assert list(exposed([(0.0, 10.0), (4.0, 5.0), (7.0, 7.0), (9.0, 11.0)], busy)) == [
        (0, 0, 1), (0, 3, 5), (0, 6, 10), (2, 7, 7), (3, 10, 11),
    ]  # fmt: skip
    assert list(exposed([], merged(np.empty((0, 2))))) == []


@pytest.mark.parametrize(("algorithm", "lanes"), [("hogwild", 2), ("all_reduce", 3), ("gossip", 3)])
def test_real_workers_record_a_timeline(algorithm, lanes, tmp_path):
    done = run(algorithm, "cpu", 2)[2]
    done.timeline(tmp_path / "timeline.json.gz")
    slices = perfetto.slices(perfetto.read(tmp_path / "timeline.json.gz"))
    assert {event["pid"] for event in slices} == {0, 1}
    assert len({event["cat"] for event in slices} - {"wait"}) == lanes
    steps = [event for event in slices if event["name"].startswith("step ")]
    ends_s = [done.workers[event["pid"]].finish_s for event in steps]  # on busy cores Hogwild may leave one no batch
    # The file rounds both microsecond values to nanoseconds, which shows in a run of under a millisecond.
    assert max(event["ts"] + event["dur"] for event in steps) == pytest.approx(1e6 * max(ends_s), rel=1e-6, abs=1e-3)
