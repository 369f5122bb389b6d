"""A single run's speedup and statistical efficiency have intervals, and its first line shows what they support."""

import math

import pytest
from trained_runs import curve, write_baseline, write_trained

import twinclock
from harness.records.record import Record
from harness.terminal.speedup import describe_speedup

TIMINGS = {"speedup__timings": 5, "speedup__throughput_min": 1.0, "speedup__throughput_max": math.exp(0.4)}


def write_pair(folder, needs, epoch_s=0.5, noise=0.0, kind="simulated", **more):
    """Write a run and its baseline, which needs 3 epochs of 1 s. Return the run's summary."""
    common = {"kind": kind, "target__noise_frac": noise, "target__uncertainty_frac": noise}
    baseline = write_baseline(folder, "sgd", curve(3), **common)
    more["speedup__baseline_id"] = Record(baseline).manifest()["id"]
    return Record(write_trained(folder / "run", "ddp", curve(needs, epoch_s), baseline, **common, **more)).summary()


def read_margin(summary, key):
    assert summary[f"{key}_low"] * summary[f"{key}_high"] == pytest.approx(summary[key] ** 2)
    return summary[f"{key}_high"] / summary[key] - 1


def test_twice_the_noise_of_both_curves_and_a_tenth_add_in_squares(tmp_path):
    summary = write_pair(tmp_path, needs=4, noise=0.1)
    assert read_margin(summary, "speedup/time_to_target") == pytest.approx(0.3)
    assert read_margin(summary, "stat/efficiency_ratio") == pytest.approx(0.3)
    assert describe_speedup(summary).startswith("1.5x to target (one seed: 1.2x to 2.0x) = 2x throughput x 0.75x")


def test_real_timings_widen_only_the_interval_of_the_speedup(tmp_path):
    summary = write_pair(tmp_path, needs=4, kind="real", **TIMINGS)
    assert read_margin(summary, "speedup/time_to_target") == pytest.approx(math.hypot(0.1, 0.2, 0.1))
    assert read_margin(summary, "stat/efficiency_ratio") == pytest.approx(0.1)


def test_each_of_two_single_real_timings_is_good_to_a_tenth(tmp_path):
    summary = write_pair(tmp_path, needs=3, kind="real")
    assert read_margin(summary, "speedup/time_to_target") == pytest.approx(math.hypot(0.1, 0.1))


@pytest.mark.parametrize(
    ("needs", "epoch_s", "line"),
    [
        (4, 0.43, "1.7x to target = 2.33x throughput x 0.75x"),
        (4, 0.72, "1.0x to target (one seed: 0.95x to 1.1x) = "),
        (3, 0.43, "2.33x to target = 2.33x throughput x 1x"),  # the baseline's own curve
    ],
)
def test_a_narrow_interval_is_shown_only_if_it_includes_1(tmp_path, needs, epoch_s, line):
    assert describe_speedup(write_pair(tmp_path, needs, epoch_s)).startswith(line)


def test_a_run_of_an_earlier_version_gets_its_interval_in_a_comparison(tmp_path):
    summary = write_pair(tmp_path, needs=4, noise=0.1)
    earlier = {key: value for key, value in summary.items() if not key.endswith(("_low", "_high"))}
    Record(tmp_path / "run").finish(earlier, "finished")
    assert describe_speedup(earlier).startswith("1.5x to target = ")
    (row,) = twinclock.compare(tmp_path).to_dataframe().itertuples()
    assert row.simulated_time_to_target_speedup_low == pytest.approx(1.5 / 1.3)
    assert row.simulated_statistical_efficiency_high == pytest.approx(0.75 * 1.3)


def test_another_target_keeps_no_interval_of_the_recorded_one(tmp_path):
    write_pair(tmp_path, needs=4, noise=0.1)
    assert not twinclock.compare(tmp_path, target=0.01).runs.filter(regex="_(low|high)$").size
