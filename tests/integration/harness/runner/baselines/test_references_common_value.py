"""Speedups of runs that miss their target or have none, and the short run behind `speedup/self`."""

import io

import pytest
from composed import setup
from rich.console import Console

from harness.compare.ranking.baselines import shared
from harness.compare.reading.runs import read_runs
from harness.records.baselines import Reference
from harness.records.metrics import compare_at_common_value
from harness.runner.identity import describe_run
from harness.runner.run import execute_and_record
from harness.target import Target
from harness.terminal.progress import Progress

DIGITS = ["algorithm=all_reduce", "problem=digits_mlp", "hardware=sim_ethernet", "hardware/compute=fixed"]
DIGITS += ["hardware.num_workers=2", "tracking=files", "budget.epochs=1", "budget.observations=8"]
SPEEDUP, EFFICIENCY, VALUE = "speedup/time_to_common_value", "stat/efficiency_at_common_value", "target/common_value"


def curve(values, epoch_s, metric="train/loss"):
    """Rows of one epoch of 100 samples each."""
    axes = ({"progress/epoch": n, "progress/sample": 100 * n, "time/run_s": epoch_s * n} for n in range(len(values)))
    return [row | {metric: value} for row, value in zip(axes, values, strict=True)]


def trained(runs_dir, *overrides):
    """The summary of a run with its baselines."""
    composed = setup(*DIGITS, f"runs_dir={runs_dir}", *overrides)
    progress = Progress(Console(file=io.StringIO()))
    return execute_and_record(
        composed, describe_run(composed, {}, None), [], runs_dir / "day" / "run", progress
    ).summary


def test_runs_are_compared_where_the_worse_one_holds_its_best_value():
    found = compare_at_common_value(curve([9, 7, 4, 5], 1), curve([9, 5, 3, 1], 4), Target(0.1))
    assert (found[VALUE], found[EFFICIENCY], found[SPEEDUP]) == pytest.approx((5, 0.5, 2))  # the fit ends at 4.5


def test_the_common_value_of_a_rising_metric_is_the_lower_of_the_two_highest():
    curves = curve([0, 4, 8], 1, "eval/accuracy"), curve([0, 3, 6], 1, "eval/accuracy")
    found = compare_at_common_value(*curves, Target(None, "eval/accuracy", 10))
    assert (found[VALUE], found[EFFICIENCY]) == (6, 2 / 1.5)


def test_a_run_that_never_improves_has_no_common_value():
    assert compare_at_common_value(curve([9, 10, 11], 1), curve([9, 5, 3], 1), Target(None)) == {}


def test_the_slow_start_of_a_short_run_counts_once():
    summary = {"time/run_s": 4.0, "progress/sample": 200, "perf/samples_per_s": 50.0}
    short = Reference([{}, {}, {"perf/samples_per_s": 100.0}], summary)
    assert short.extrapolate_throughput(1000).summary["perf/samples_per_s"] == 1000 / 12


@pytest.mark.slow(except_for=["null"])
@pytest.mark.parametrize("target", ["0.01", "null"])
def test_a_run_without_a_speedup_to_its_target_has_both_numbers_at_its_best_loss(tmp_path, target):
    missed = trained(tmp_path / "missed", f"target.loss={target}")
    assert "speedup/time_to_target" not in missed and missed[VALUE] <= missed["train/loss"]
    # The judge is the same run with that loss as its target, and with its run on one worker in full.
    reached = trained(tmp_path / "reached", f"target.loss={missed[VALUE]!r}", "baseline=full")
    assert VALUE not in reached
    assert missed[SPEEDUP] == pytest.approx(reached["speedup/time_to_target"], rel=0.05)
    assert missed[EFFICIENCY] == pytest.approx(reached["stat/efficiency_ratio"], rel=0.05)
    assert missed["speedup/self"] == pytest.approx(reached["speedup/self"], rel=0.02)
    lengths = [each.summary["progress/update"] for each in read_runs([tmp_path / "missed" / "baselines"])[0]]
    assert sorted(lengths) == [64, 90]
    (compared,), _ = shared(read_runs([tmp_path / "missed"])[0])
    assert compared.summary[SPEEDUP] == missed[SPEEDUP]


def test_a_run_that_blows_up_records_no_speedup(tmp_path):
    summary = trained(tmp_path, "algorithm.learning_rate=30", "budget.steps=3")
    assert summary["run/blew_up"] and "blew up" in summary["run/warning"]
    assert not [key for key in summary if key.startswith(("speedup/", "stat/"))]


@pytest.mark.slow
def test_a_dead_run_until_the_target_ends_and_says_why(tmp_path):
    until = "budget.epochs=100", "budget.until_target=true", "baseline=none"
    summary = trained(tmp_path, "algorithm.learning_rate=30", *until)
    assert summary["run/given_up"] and "given up" in summary["run/warning"] and summary["progress/epoch"] < 50
