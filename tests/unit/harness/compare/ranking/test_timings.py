"""A table has measured times, each speedup has its command's baseline, and it says which rows it cannot believe."""

import math
import re
import shutil

import pytest
from rich.console import Console
from trained_runs import curve, write_baseline, write_trained

from harness.commands.sweeps import rebasing
from harness.compare.plots.curves import curve as mean_curve
from harness.compare.ranking.lines import TARGET
from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.compare.reading.targets import with_target
from harness.compare.reports.records import records
from harness.compare.reports.report import html
from harness.compare.text import table as printing
from harness.compare.text.answer import answer
from harness.records.record import Record
from harness.target import Target

ADAM = {"algorithm": {"optimizer": {"_target_": "torch.optim.Adam"}}}
PLAIN = {"algorithm": {"optimizer": {"_target_": "torch.optim.SGD"}}}


def write_sequential(runs, time_s, algorithm="sgd", **more):
    return write_baseline(runs, algorithm, curve(1, time_s), kind="real", **more)


def write_timed(folder, time_s, baseline, speedup, **more):
    """Write a real run whose command has timed its baseline, so that the recorded times do not give its speedup."""
    other = Record(baseline).summary()
    factor = speedup * time_s / other["perf/time_per_epoch_s"]
    timings = {"speedup__baseline_id": other["run/id"], "speedup__timing_factor": factor, "speedup__timings": 3}
    return write_trained(folder, "ddp", curve(1, time_s), baseline, kind="real", **timings, **more)


def read_table(folder):
    (table,) = tables(read_runs([folder])[0])
    return table


def print_table(folder):
    console = Console(record=True, width=300)
    printing.show(*read_runs([folder]), console)
    return console.export_text()


def list_speedups(table):
    """Return the speedups in the order of the ranking."""
    return [line.speedups["time_to_target" if table.key == TARGET else "throughput"].value for line in table.lines]


@pytest.mark.parametrize(
    ("target", "keeps_baseline"),
    [(Target(0.5), True), (Target(0.5), False), (Target(None), True)],
    ids=["target", "baseline is gone", "no target"],
)
def test_a_run_keeps_its_speedup_and_has_its_own_time_or_the_median_of_its_repetitions(
    tmp_path, target, keeps_baseline
):
    baseline = write_sequential(tmp_path, 0.125, target=target)
    write_timed(tmp_path / "two", 0.180, baseline, 0.95, workers=2, target=target, time__timings_s=[0.18, 0.15, 0.1])
    write_timed(tmp_path / "three", 0.162, baseline, 0.90, workers=3, target=target)
    if not keeps_baseline:
        shutil.rmtree(baseline)
    table = read_table(tmp_path)
    assert list_speedups(table) == pytest.approx([0.95, 0.90])
    quantity = "time_per_epoch" if target.level is None else "time_to_target"
    assert [line.quantity(quantity).value for line in table.lines] == pytest.approx([0.15, 0.162])
    assert "repeated timings" in dict(answer(table))["timed again"]


def test_curves_and_records_have_the_times_of_the_table(tmp_path):
    baseline = write_sequential(tmp_path, 0.125)
    write_timed(tmp_path / "two", 0.180, baseline, 0.95, workers=2, time__timings_s=[0.18, 0.15, 0.1])
    write_timed(tmp_path / "three", 0.162, baseline, 0.90, workers=3)
    for line, record in zip(read_table(tmp_path).lines, records(read_runs([tmp_path])[0]), strict=True):
        drawn = mean_curve(line.cell, "time/run_s")
        assert drawn.x[drawn.y <= 0.5][0] == pytest.approx(line.time.value) == record["real_time_s"]


def test_speedups_are_averaged_over_seeds_and_over_baselines_that_were_measured_again(tmp_path):
    for seed, (first_s, second_s) in enumerate([(0.1, 0.2), (0.3, 0.25)]):
        first = write_sequential(tmp_path, first_s, seed=seed)
        second = write_sequential(tmp_path, second_s, seed=seed)
        write_timed(tmp_path / f"two {seed}", 0.1, first, 1 + seed, workers=2, seed=seed)
        write_timed(tmp_path / f"three {seed}", 0.3, second, 2 + seed, workers=3, seed=seed)
        write_trained(tmp_path / f"once {seed}", "ddp", curve(1, 9), first, kind="real", workers=4, seed=seed)
    table = read_table(tmp_path)
    assert list_speedups(table)[:2] == pytest.approx([math.sqrt(2), math.sqrt(6)])
    assert table.lines[2].time.value == pytest.approx(9) and "other seeds" not in dict(answer(table))
    shutil.rmtree(tmp_path / "once 1")
    assert "1 row" in dict(answer(read_table(tmp_path)))["other seeds"]


@pytest.mark.parametrize("stored", ["once", "for each placement"])
@pytest.mark.parametrize(("later_s", "has_caveat"), [(3.6, False), (7.7, True)])
def test_a_change_of_speed_stays_in_the_times_and_gets_one_caveat(tmp_path, stored, later_s, has_caveat):
    baseline = write_sequential(tmp_path, 5.0)
    write_timed(tmp_path / "first", 3.2, baseline, 1.8)
    placement = {"hardware": {"memory_policy": "interleave"}}
    if stored != "once":
        baseline = write_sequential(tmp_path, 5.0, config=placement)
    write_timed(tmp_path / "later", later_s, baseline, 1.8, config=placement)
    table = read_table(tmp_path)
    assert [line.time.value for line in table.lines] == pytest.approx([3.2, later_s])
    assert list_speedups(table) == pytest.approx([1.8, 1.8])
    assert print_table(tmp_path).count("the machine's speed has changed") == has_caveat


@pytest.mark.parametrize(
    ("kind", "hardware", "manifest", "is_equal"),
    [
        ("simulated", {"network": {"latency_s": 1}}, {}, True),
        ("simulated", {"memory": {"line_bytes": 64, "memory_policy": "interleave"}}, {}, True),
        ("simulated", {"memory": {"line_bytes": 128}}, {}, False),
        ("simulated", {"compute": {"nonzero_s": 1}}, {}, False),
        ("real", {"memory_policy": "interleave"}, {"host": {"name": "other"}}, True),
        ("real", {}, {"host": {"cpu": "other"}}, False),
        ("real", {}, {"facts": {"devices": [{"name": "H100"}]}}, False),
    ],
    ids=str,
)
def test_rows_share_their_best_baseline_only_on_equal_machines(tmp_path, kind, hardware, manifest, is_equal):
    for time_s, changes, entries in ((1, {}, {}), (4, hardware, manifest)):
        common = {"kind": kind, "config": {"hardware": {"memory": {"line_bytes": 64}} | changes}}
        baseline = write_baseline(tmp_path, "sgd", curve(1, 2 * time_s), **common)
        run = write_trained(tmp_path / str(time_s), "ddp", curve(1, time_s), baseline, run__command_id="a", **common)
        Record(baseline).amend(entries)
        Record(run).amend(entries)
    assert list_speedups(read_table(tmp_path)) == pytest.approx([2, 0.5 if is_equal else 2])
    text = print_table(tmp_path)
    assert text.count("the speedups have different baselines") == (not is_equal) and "speed has changed" not in text


def test_a_sweep_has_the_same_table_after_its_jobs_got_the_best_baseline(tmp_path, monkeypatch):
    monkeypatch.setattr(rebasing, "update_runs", lambda folders: [])
    slow = write_sequential(tmp_path, 0.1, "sgd(optimizer=adam)")  # only its record is faster
    fast = write_sequential(tmp_path, 0.2)
    write_timed(tmp_path / "two", 0.2, slow, 2.0, workers=2, run__command_id="sweep")
    write_timed(tmp_path / "three", 0.16, slow, 2.5, workers=3, run__command_id="sweep")
    write_timed(tmp_path / "four", 0.1, fast, 1.5, workers=4, run__command_id="sweep")
    before = read_table(tmp_path)
    assert before.baselines[0].cell.algorithm == "sgd"
    assert [*rebasing.rebase(read_runs([tmp_path])[0])] == []
    assert list_speedups(read_table(tmp_path)) == pytest.approx(list_speedups(before))
    summary = Record(tmp_path / "two").summary()
    assert summary["speedup/baseline_id"] == fast.name and summary[TARGET] == pytest.approx(0.2)
    assert summary["speedup/baseline_s"] / summary[TARGET] == pytest.approx(summary["speedup/time_to_target"])
    assert list_speedups(read_table(tmp_path / "two")) == pytest.approx([summary["speedup/time_to_target"]])


@pytest.mark.parametrize("is_of_release_0_14", [False, True])
def test_a_repeated_job_gets_the_measured_time_of_the_best_baseline(tmp_path, monkeypatch, is_of_release_0_14):
    monkeypatch.setattr(rebasing, "update_runs", lambda folders: [])
    slow = write_sequential(tmp_path, 1.0, "sgd(optimizer=adam)")
    common = {"kind": "real", "run__command_id": "sweep", "time__timings_s": [0.4, 0.1, 0.1]}
    repeated = write_trained(tmp_path / "two", "ddp", curve(1, 0.4), slow, **common)
    record = Record(repeated)
    stored = record.summary() | {"speedup/timing_factor": 0.5, "speedup/baseline_s": 0.5, "time/median_timing_s": 0.1}
    if is_of_release_0_14:
        stored |= {"speedup/timing_factor": 2.0, "speedup/baseline_s": 2.0}
        del stored["time/median_timing_s"]
    record.finish(stored, "finished")
    assert read_runs([repeated])[0][0].summary["speedup/baseline_s"] == pytest.approx(0.5)
    assert list_speedups(read_table(repeated)) == pytest.approx([5])

    write_timed(tmp_path / "four", 0.2, write_sequential(tmp_path, 0.2), 1.5, workers=4, run__command_id="sweep")
    assert [*rebasing.rebase(read_runs([tmp_path])[0])] == []
    keys = ("baseline_s", "timing_factor", "best_timing_factor", "time_to_target")
    assert [record.summary()[f"speedup/{key}"] for key in keys] == pytest.approx([0.3, 0.5, 1.5, 3])
    assert list_speedups(read_table(repeated)) == pytest.approx([3])


def test_a_better_baseline_has_the_timing_of_the_jobs_own_command(tmp_path, monkeypatch):
    monkeypatch.setattr(rebasing, "update_runs", lambda folders: [])
    for rate, needs, recorded_s in ((0.1, 2, 0.1), (0.2, 1, 9.0)):
        common = {"kind": "real", "config": {"algorithm": {"learning_rate": rate}}}
        baseline = write_baseline(tmp_path, f"sgd(learning_rate={rate})", curve(needs, recorded_s), **common)
        for workers, measured_s in ((2, 1.0), (3, 3.0)):
            common |= {"speedup__baseline_id": baseline.name, "speedup__timing_factor": measured_s / recorded_s}
            common |= {"speedup__timings": 3, "speedup__throughput_min": 1.5, "speedup__throughput_max": 2.5}
            common |= {"workers": workers, "run__command_id": f"command {workers}"}
            rows = curve(needs, measured_s / 2)
            write_trained(tmp_path / f"{rate} {workers}", f"ddp(learning_rate={rate})", rows, baseline, **common)
    assert list_speedups(read_table(tmp_path)) == pytest.approx([2, 1, 2, 1])
    assert [*rebasing.rebase(read_runs([tmp_path])[0])] == []
    assert list_speedups(read_table(tmp_path)) == pytest.approx([2, 1, 2, 1])
    summary = Record(tmp_path / "0.1 2").summary()
    keys = ("time_to_target", "throughput", "throughput_min", "baseline_s", "best_timing_factor")
    assert [summary[f"speedup/{key}"] for key in keys] == pytest.approx([1, 2, 1.5, 1, 1 / 9])


def test_after_a_change_of_speed_no_run_gets_the_timing_of_another_command(tmp_path):
    for rate, needs, epoch_s in ((0.2, 3, 1.0), (0.4, 1, 4.0)):
        common = {"kind": "real", "config": {"algorithm": {"learning_rate": rate}}}
        baseline = write_baseline(tmp_path, f"sgd(learning_rate={rate})", curve(needs, epoch_s), **common)
        common["run__command_id"] = f"command {rate}"
        write_trained(tmp_path / str(rate), f"ddp(learning_rate={rate})", curve(needs, epoch_s / 2), baseline, **common)
    assert [line.speedups["throughput"].value for line in read_table(tmp_path).lines] == pytest.approx([2, 2])
    assert "the machine's speed has changed" in print_table(tmp_path)


def test_another_target_keeps_the_measured_speed_of_the_baseline(tmp_path):
    write_timed(tmp_path / "run", 0.1, write_sequential(tmp_path, 9.0), 1.5)
    (table,) = tables(with_target(read_runs([tmp_path])[0], 0.25, "--target ")[0])
    assert list_speedups(table) == pytest.approx([1.5])


def test_a_twin_keeps_the_baseline_that_was_timed_with_it(tmp_path):
    for workers, baseline_s in ((2, 1.0), (3, 2.0)):
        baseline = write_baseline(tmp_path, "sgd", curve(1, baseline_s))
        rows = curve(1, baseline_s / workers)
        write_trained(tmp_path / str(workers), "ddp", rows, baseline, workers=workers, measured__step_s=0.1)
    assert [line.speedups["throughput"].value for line in read_table(tmp_path).lines] == pytest.approx([2, 3])


@pytest.mark.parametrize(
    ("speedup", "more", "words"),
    [
        (2.22, {}, "2.22x throughput is more than 2 workers can give"),
        (2.22, {"config": {"algorithm": {"batch_size": 10}}}, "more than 2 workers"),
        (1.3, {"workers": 1, "comm__bytes_total": 8}, "more than 1 worker can"),
        (1.5, {"speedup__throughput_min": 0.8, "speedup__throughput_max": 1.9}, "0.8x to 1.9x"),
        (2.05, {}, ""),
        (2.22, {"config": {"algorithm": {"batch_size": 20}}}, ""),
        (2.22, {"config": {"hardware": {"intra_op_threads": 2}}}, ""),
        (2.22, {"config": PLAIN}, ""),
    ],
    ids=str,
)
def test_a_table_says_which_row_it_cannot_believe(tmp_path, speedup, more, words):
    write_timed(tmp_path / "run", 0.1, write_sequential(tmp_path, 0.1, config=ADAM), speedup, **more)
    doubt = dict(answer(read_table(tmp_path))).get("doubt", "")
    assert words in doubt and ("baseline=fresh" in doubt) == bool(words)
    assert bool(re.search(r"doubtful +\d", print_table(tmp_path))) == bool(words)


def test_the_report_has_the_doubt_too(tmp_path):
    write_timed(tmp_path / "run", 0.1, write_sequential(tmp_path, 0.1), 2.22)
    assert "more than 2 workers can give" in html(*read_runs([tmp_path]))


@pytest.mark.parametrize(("more", "is_doubted"), [({}, False), ({"measured__step_s": 0.1}, True)])
def test_of_simulations_only_a_twins_measurement_is_doubted(tmp_path, more, is_doubted):
    write_trained(tmp_path / "run", "ddp", curve(1, 0.4), write_baseline(tmp_path, "sgd", curve(1)), **more)
    assert ("doubt" in dict(answer(read_table(tmp_path)))) == is_doubted


@pytest.mark.parametrize(
    ("needs", "sent_bytes", "shown"), [(1, 2e6, "2 MB"), (1, 0, "0 B"), (1, None, "9 MB in all"), (99, None, "in all")]
)
def test_the_table_shows_the_bytes_to_the_target_and_marks_those_of_a_whole_run(tmp_path, needs, sent_bytes, shown):
    write_trained(tmp_path / "run", "ddp", curve(needs), comm__bytes_total=9e6, target__sent_bytes=sent_bytes)
    text = print_table(tmp_path)
    assert shown in text and ("in all" in text) == (sent_bytes is None)
    (record,) = records(read_runs([tmp_path])[0])
    assert record.get("simulated_bytes_to_target") == sent_bytes and record["simulated_bytes"] == 9e6


def test_a_time_by_an_earlier_rule_has_a_mark_and_a_sentence(tmp_path):
    write_trained(tmp_path / "new", "ddp", curve(2))
    assert "^" not in print_table(tmp_path)
    write_trained(tmp_path / "old", "gossip", curve(3), target__earlier_rule=True)
    text = print_table(tmp_path)
    assert text.count("3 virtual s earlier rule") == text.count("s earlier rule") == 1
    assert "an earlier release recorded" in text


def test_a_noisy_crossing_that_is_not_decided_has_that_mark_too(tmp_path):
    write_trained(tmp_path / "smooth", "ddp", curve(2), target__decided=False)
    write_trained(tmp_path / "noisy", "gossip", curve(3), target__decided=False, target__noise_frac=0.05)
    text = print_table(tmp_path)
    assert text.count("3 virtual s ended early") == text.count("s ended early") == 1
    assert "ended early: a run of 1 row ended just after the target" in text and "earlier" not in text


def test_a_baseline_that_ended_early_marks_the_speedups_and_no_time(tmp_path):
    baseline = write_baseline(tmp_path, "sgd", curve(4), target__decided=False, target__noise_frac=0.05)
    write_trained(tmp_path / "run", "ddp", curve(2), baseline)
    text = print_table(tmp_path)
    assert re.search(r"sim_numa2 +2 virtual s +baseline ended early 2.00 =", text)
    assert "a run of the baseline ended just after the target, so a larger budget may change these speedups" in text
    assert "earlier" not in text
