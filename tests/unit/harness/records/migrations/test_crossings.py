"""A comparison judges the runs of earlier releases by today's rule for the target."""

import json
import shutil

import pytest
from trained_runs import curve, files, write_baseline, write_trained

import twinclock
from harness.compare.reading.runs import read_runs
from harness.records.baselines import read_baselines
from harness.records.record import Record
from harness.target import KEYS, Target


def add_dip(rows, epoch):
    return [row | {"train/loss": 0.49} if row["progress/epoch"] == pytest.approx(epoch) else row for row in rows]


def read_stored(folder):
    return json.loads((folder / "summary.json").read_text())


def store_first_dip(folder, **changes):
    """Give a run the summary of an earlier release, which took the first evaluation that met the target."""
    record = Record(folder)
    rows = record.rows()
    first = next(number for number, row in enumerate(rows) if row["train/loss"] <= 0.5)
    crossing = Target(0.5).summary([rows[0], *rows[first - 1 : first + 1]])
    del crossing["target/decided"], crossing["target/noise_frac"]
    summary = {key: value for key, value in record.summary().items() if key not in KEYS} | crossing
    if "speedup/time_to_target" in summary:
        factor = record.summary()["target/time_s"] / crossing["target/time_s"]
        summary["speedup/time_to_target"] *= factor
        summary["stat/efficiency_ratio"] *= factor
    record.finish(summary | changes, "finished")
    return folder


@pytest.mark.parametrize("has_baseline_folder", [True, False])
def test_an_old_run_and_a_new_one_with_the_same_curve_get_the_same_time_and_speedup(tmp_path, has_baseline_folder):
    baseline = write_baseline(tmp_path, "sgd", curve(4))
    rows = add_dip(curve(4, epoch_s=0.5), 2)
    old = store_first_dip(write_trained(tmp_path / "runs/old", "old", rows, baseline))
    write_trained(tmp_path / "runs/new", "new", rows, baseline)
    if not has_baseline_folder:
        shutil.rmtree(baseline)
    before = files(tmp_path)
    table = twinclock.compare(tmp_path / "runs").to_dataframe()
    assert read_stored(old)["target/time_s"] < 1
    assert [*table["simulated_time_s"]] == pytest.approx([2, 2])
    assert [*table["simulated_time_to_target_speedup"]] == pytest.approx([2, 2])
    assert "earlier rule" not in repr(twinclock.compare(tmp_path / "runs")) and files(tmp_path) == before


def test_an_old_baseline_is_judged_too(tmp_path):
    baseline = write_baseline(tmp_path, "sgd", add_dip(curve(4), 2))
    run = write_trained(tmp_path / "run", "ddp", curve(4, epoch_s=0.5), baseline)
    store_first_dip(baseline)
    assert read_stored(baseline)["target/time_s"] < 2
    assert twinclock.compare(run).to_dataframe()["simulated_time_to_target_speedup"][0] == pytest.approx(2)


@pytest.mark.parametrize("rows", [curve(4)[:46], add_dip(curve(4), 2)[:24]], ids=["undecided", "no crossing yet"])
def test_an_old_run_that_ended_too_early_keeps_its_time_with_a_mark(tmp_path, rows):
    folder = store_first_dip(write_trained(tmp_path / "run", "ddp", rows))
    ((run,), _) = read_runs([folder])
    assert run.summary["target/time_s"] == read_stored(folder)["target/time_s"]
    assert run.summary["target/earlier_rule"] and "earlier rule" in repr(twinclock.compare(folder))


def test_an_old_run_whose_crossing_was_a_lucky_dip_has_missed(tmp_path):
    folder = store_first_dip(write_trained(tmp_path / "run", "ddp", add_dip(curve(40), 2)))
    ((run,), _) = read_runs([folder])
    assert run.has_lost_target and "target/time_s" not in run.summary


def test_an_old_run_that_was_refuted_for_its_noise_reaches_its_target(tmp_path):
    rows = curve(2)
    rows[-1] = rows[-1] | {"train/loss": 0.6}
    folder = store_first_dip(write_trained(tmp_path / "run", "ddp", rows), **{"target/lost": True})
    ((run,), _) = read_runs([folder])
    assert not run.has_lost_target and run.summary["target/time_s"] == pytest.approx(2)


def test_a_runs_own_copy_of_an_old_baseline_is_judged_too(tmp_path):
    record = Record(store_first_dip(write_baseline(tmp_path, "sgd", add_dip(curve(4), 2))))
    entry = {"rows": record.rows(), "summary": read_stored(record.directory)}
    (tmp_path / "baselines.json").write_text(json.dumps({"baseline": entry, "alone": None}))
    baseline = read_baselines(tmp_path / "baselines.json")["runs"]["baseline"]
    assert entry["summary"]["target/time_s"] < 2 and baseline.summary["target/time_s"] == pytest.approx(4)
