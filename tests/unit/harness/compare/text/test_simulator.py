"""A comparison gives the simulator's error in times and in speedups, or says why it has none."""

import re

import pytest
from run_folders import write_run
from trained_runs import curve, write_baseline, write_trained

import twinclock
from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.compare.reports.footnotes import _describe_simulation
from harness.compare.text.caveats import list_doubts
from harness.compare.text.conclusion import conclude
from harness.compare.text.simulator import judge_simulator
from harness.terminal.commands import typed


def write_twins(folder, needs=4, **real_baseline):
    """Write twins whose times agree within 4%, while the simulated baseline takes a fifth too little time."""
    for kind, epoch_s, baseline_s in (("real", 0.5, 1.0), ("simulated", 0.48, 0.8)):
        marks = real_baseline if kind == "real" else {}
        baseline = write_baseline(folder, "sgd", curve(needs, epoch_s=baseline_s), kind=kind, **marks)
        write_trained(folder / kind, "ddp", curve(needs, epoch_s=epoch_s), baseline, kind=kind)


def read_table(folder):
    (table,) = tables(read_runs([folder])[0])
    return table


def test_the_error_of_the_speedup_stands_beside_that_of_the_time(tmp_path):
    write_twins(tmp_path)
    table = read_table(tmp_path)
    time, speedup = judge_simulator(table).split("; ")
    assert time.startswith("time to target predicted with an error of -4")
    assert speedup.startswith("speedup predicted with an error of -17%")
    assert _describe_simulation(table).endswith("and that of a speedup is -17%.")
    comparison = twinclock.compare(tmp_path)
    assert re.search(r"virtual s +-4\.0% 1\.67 = .* -17%", repr(comparison))
    assert comparison.to_dataframe()["time_to_target_speedup_error"].item() == pytest.approx(-1 / 6)


def test_twins_that_miss_the_target_are_judged_by_their_throughput(tmp_path):
    write_twins(tmp_path, needs=99)
    assert "; throughput speedup predicted with an error of -17%" in judge_simulator(read_table(tmp_path))


def test_a_speedup_over_a_disturbed_baseline_has_no_error(tmp_path):
    write_twins(tmp_path, perf__disturbed_frac=0.5)
    verdict = judge_simulator(read_table(tmp_path))
    assert "time to target predicted" in verdict and "speedup" not in verdict


@pytest.mark.parametrize(
    ("mark", "reason"),
    [({"measured__is_whole_run": True}, "a twin with one worker"), ({"measured__warning": "slow"}, "its warning")],
)
def test_a_twin_without_an_error_is_told_its_own_reason(mark, reason, tmp_path):
    write_run(tmp_path / "real", perf__time_per_epoch_s=1.0)
    write_run(tmp_path / "twin", "simulated", perf__time_per_epoch_s=1.0, **mark)
    verdict = judge_simulator(read_table(tmp_path))
    assert verdict.startswith("not checked") and reason in verdict and ";" not in verdict


@pytest.mark.parametrize(
    ("ratios", "step_s", "real_s", "is_named"),
    [
        ([1.14], 0.01, [1.0], True),
        ([1.14, 0.8, 1.02], 0.01, [1.0], True),
        ([1.04, 0.6, 1.02], 0.01, [1.0], False),
        ([1.14], None, [1.0], False),
        ([1.14], 0.01, [0.7, 1.0, 1.4], False),
    ],
    ids=["one twin", "most twins", "one outlier", "no stored calibration", "noisy real runs"],
)
def test_twins_that_are_far_off_get_the_command_that_calibrates(ratios, step_s, real_s, is_named, tmp_path):
    for number, ratio in enumerate(ratios):
        for seed, epoch_s in enumerate(real_s):
            common = {"algorithm": f"method{number}", "seed": seed}
            write_run(tmp_path / f"real {number} {seed}", perf__time_per_epoch_s=epoch_s, **common)
            twin = {"perf__time_per_epoch_s": ratio, "measured__step_s": step_s}
            write_run(tmp_path / f"twin {number} {seed}", "simulated", **twin, **common)
    commands = [doubt.command for doubt in list_doubts([read_table(tmp_path)])]
    assert commands.count(typed("calibrate")) == is_named


def test_a_conclusion_ends_with_the_error_of_the_speedup(tmp_path):
    for kind, baseline_s in (("real", 1.0), ("simulated", 0.8)):
        marks = {"measured__step_s": 0.01} if kind == "simulated" else {}
        baseline = write_baseline(tmp_path, "sgd", curve(4, epoch_s=baseline_s), kind=kind, **marks)
        write_trained(tmp_path / kind, "ddp", curve(4, epoch_s=0.5), baseline, kind=kind, **marks)
    assert conclude(read_table(tmp_path)).endswith("The simulated speedup is off by -20%.")
