"""Timelines of two runs in one file, and where their steps differ."""

import gzip
import json
from itertools import pairwise

import numpy as np
import perfetto
import pytest
from rich.console import Console

from hardware import timeline
from hardware.timeline import Exchanged, Waited, WorkerTimeline
from harness.compare.reading.run import ComparedRun
from harness.compare.reports import timelines
from harness.compare.reports.steps import Steps, differences, first_steady
from harness.errors import UserError

CLOCKS = {"simulated": "virtual", "real": "wall"}


def worker(compute_s, reduce_s, wait_s=0.0, start_s=0.0, steps=6):
    """One that computes, waits and reduces in every step; the first step takes ten times as long."""
    lengths = (compute_s + wait_s + reduce_s) * np.array([10.0] + [1.0] * (steps - 1))
    begins = start_s + np.concatenate([[0.0], np.cumsum(lengths)])
    ends = begins[1:]
    reduces = [
        Exchanged("all_reduce", i, 800, end - reduce_s - wait_s, end - reduce_s, end) for i, end in enumerate(ends)
    ]
    computing = np.column_stack([begins[:-1], ends - reduce_s - wait_s])
    return WorkerTimeline("worker", begins[:-1].tolist(), [computing], reduces, [], float(ends[-1]))


def run(folder, kind, *workers):
    directory = folder / f"{kind} {len(list(folder.iterdir()))}"
    directory.mkdir()
    timeline.write(directory / timeline.FILE, CLOCKS[kind], dict(enumerate(workers)))
    tags = ["all_reduce", {"simulated": "sim_ethernet", "real": "cpu"}[kind], "digits_mlp"]
    return ComparedRun(directory, {"name": directory.name, "kind": kind, "clock": CLOCKS[kind], "tags": tags}, {})


def test_steps_are_aligned_and_the_simulated_run_is_above(tmp_path, capsys):
    real = run(tmp_path, "real", worker(2.0, 1.0, start_s=5.0), worker(1.0, 1.0, wait_s=1.0, start_s=5.0))
    simulated = run(tmp_path, "simulated", worker(1.0, 1.0))
    timelines.write([real, simulated], tmp_path / "both.json.gz", Console())
    events = perfetto.read(tmp_path / "both.json.gz")
    names = {event["pid"]: event["args"]["name"] for event in events if event["name"] == "process_name"}
    order = {event["pid"]: event["args"]["sort_index"] for event in events if event["name"] == "process_sort_index"}
    above, *below = (names[pid] for pid in sorted(names, key=order.get))
    assert above.startswith("virtual time") and [name[:9] for name in below] == ["wall time"] * 2
    second = [event for event in perfetto.slices(events, "step") if event["name"] == "step 1"]
    assert len(second) == 3 and len({event["ts"] for event in second}) == 1
    assert "step 1" in capsys.readouterr().out


def test_the_times_of_all_activities_add_up_to_the_step(tmp_path):
    real = run(tmp_path, "real", worker(2.0, 1.0), worker(1.0, 1.0, wait_s=1.0))
    pair = timelines.Pair.of([real, run(tmp_path, "simulated", worker(1.5, 0.5))])
    rows = {name: (each.first_s, each.second_s) for name, each in timelines.largest(pair)}
    assert rows.pop("everything else") == pytest.approx((0, 0), abs=1e-9)
    assert rows == {
        "all_reduce, 800 B": pytest.approx((0.5, 1.0)),
        "wait for all_reduce, 800 B": pytest.approx((0.0, 0.5)),
        "the whole step": pytest.approx((2.0, 3.0)),
        "compute": pytest.approx((1.5, 1.5)),
    }


def test_the_ten_largest_differences_and_the_rest_add_up_to_the_step(tmp_path):
    rng = np.random.default_rng(0)

    def messy():
        times_s = np.cumsum(rng.uniform(0, 1, 200))
        kinds = [(f"kind {i % 15}", begin, end) for i, (begin, end) in enumerate(pairwise(times_s)) if i % 3]
        waits = [Waited(*kind) for kind in kinds]
        reduces = [Exchanged("all_reduce", i, i, at_s, at_s, at_s + 1.5) for i, at_s in enumerate(times_s[::20])]
        computing = [times_s[5:25].reshape(-1, 2), times_s[::2][:20].reshape(-1, 2)]
        return WorkerTimeline("worker", times_s[::10].tolist(), computing, reduces, waits, float(times_s[-1]))

    runs = [run(tmp_path, kind, messy(), messy()) for kind in ("real", "simulated")]
    *parts, (_, whole) = timelines.largest(timelines.Pair.of(runs))
    assert len(parts) == 11 and all(each.first_s >= -1e-9 and each.second_s >= -1e-9 for _, each in parts)
    assert sum(each.seconds for _, each in parts) == pytest.approx(whole.seconds, abs=1e-9)
    timelines.write(runs, tmp_path / "both.json.gz", Console(quiet=True))
    perfetto.read(tmp_path / "both.json.gz")


def steps(*begins_us):
    return Steps([{"ph": "X", "cat": "step", "pid": 0, "ts": ts, "dur": 0.0} for ts in begins_us])


def test_the_first_steady_step_skips_slow_early_steps():
    assert first_steady([steps(0, 1, 2, 3), steps(0, 1, 2, 3)]) == 1  # never the very first, if there is another
    assert first_steady([steps(0, 9, 10, 11, 12), steps(0, 1, 9, 10, 11, 12)]) == 2
    assert first_steady([steps(0, 9), steps(0, 1, 2)]) == 0


def test_only_steps_that_both_timelines_have_are_compared():
    whole, _ = differences(steps(0, 1, 2, 3, 99), steps(0, 2, 4, 6), 1)
    assert (whole.first_s, whole.second_s) == pytest.approx((1e-6, 2e-6))


def test_runs_without_usable_timelines_are_refused(tmp_path):
    fine, short = run(tmp_path, "real", worker(1.0, 1.0)), run(tmp_path, "real", worker(1.0, 1.0, steps=1))
    without, old, broken = (run(tmp_path, "real", worker(1.0, 1.0)) for _ in range(3))
    (without.directory / timeline.FILE).unlink()
    (broken.directory / timeline.FILE).write_bytes(b"no gzip")
    event = {"ph": "X", "name": "compute", "pid": 0, "tid": "stream 0", "ts": 0.0, "dur": 1.0}
    (old.directory / timeline.FILE).write_bytes(gzip.compress(json.dumps({"traceEvents": [event]}).encode()))
    for other in (short, without, old, broken):
        with pytest.raises(UserError, match=other.directory.name):
            timelines.write([fine, other], tmp_path / "both.json.gz", Console(quiet=True))
    for runs in ([fine], [fine] * 3):
        with pytest.raises(UserError, match="two"):
            timelines.write(runs, tmp_path / "both.json.gz", Console(quiet=True))
    with pytest.raises(UserError, match="nowhere"):
        timelines.write([fine, fine], tmp_path / "nowhere" / "both.json.gz", Console(quiet=True))
    assert not (tmp_path / "both.json.gz").exists()
