"""Signed errors of a simulation against its real twin, and what they come from."""

import pytest
from run_folders import write_run

from harness.compare.grouping.cells import cells
from harness.compare.grouping.twins import twins
from harness.compare.ranking.errors import causes, errors
from harness.compare.reading.runs import read_runs

SHARES = ("compute", "comm", "idle", "other")


def pair(folder):
    (found,) = twins(cells(read_runs([folder])[0]))
    return found


def write_twins(folder, real, simulated, key="perf__time_per_epoch_s", **more):
    for kind, values in (("real", real), ("simulated", simulated)):
        for seed, value in enumerate(values):
            write_run(folder / f"{kind} {seed}", kind, seed=seed, **{key: value}, **more)


@pytest.mark.parametrize(
    ("simulated", "verdict"),
    [((1.01, 1.02, 1.01), "within 5%"), ((1.2, 1.21, 1.2), "off"), ((0.9, 1.1, 1.0), "too few runs")],
)
def test_the_verdict_depends_on_the_whole_interval_of_the_error(tmp_path, simulated, verdict):
    write_twins(tmp_path, (1.0, 1.0, 1.0), simulated)
    assert errors(pair(tmp_path))["time_per_epoch"].verdict.startswith(verdict)


@pytest.mark.parametrize(
    ("real", "simulated", "verdict"),
    [((1.0, 1.2, 0.8), (1.1, 1.1, 1.1), "agrees within the noise"), ((1.0, 2.0, 4.0), (1.2, 2.41, 4.8), "off")],
    ids=["noise", "differences between seeds are no noise"],
)
def test_an_error_within_the_spread_of_the_real_runs_agrees(tmp_path, real, simulated, verdict):
    write_twins(tmp_path, real, simulated)
    assert errors(pair(tmp_path))["time_per_epoch"].verdict == verdict


def test_one_run_on_each_clock_is_too_few_for_a_verdict(tmp_path):
    write_twins(tmp_path, (1.0,), (1.0,))
    assert errors(pair(tmp_path))["time_per_epoch"].verdict.startswith("too few runs")


def test_errors_are_signed_and_taken_seed_by_seed(tmp_path):
    write_twins(tmp_path, (1.0, 10.0), (0.8, 8.0))
    error = errors(pair(tmp_path))["time_per_epoch"]
    assert error.signed == pytest.approx(-0.2) and error.ratio.high == pytest.approx(0.8)


def test_the_errors_by_activity_sum_to_the_total_error(tmp_path):
    for kind, time_s, shares in (("real", 1.3, (0.7, 0.1, 0.15, 0.05)), ("simulated", 1.7, (0.4, 0.5, 0.1, 0.0))):
        spent = {f"perf__{name}_frac": share for name, share in zip(SHARES, shares, strict=True)}
        write_run(tmp_path / kind, kind, perf__time_per_epoch_s=time_s, **spent)
    found = causes(pair(tmp_path))
    assert sum(found.values()) == pytest.approx(1.7 / 1.3 - 1, abs=1e-9)
    assert found["comm"] == pytest.approx((1.7 * 0.5 - 1.3 * 0.1) / 1.3)


def test_throughputs_over_different_spans_of_a_run_are_not_compared(tmp_path):
    for kind, over in (("real", "target"), ("simulated", "run")):
        write_run(tmp_path / kind, kind, speedup__throughput=2.0, speedup__throughput_over=over)
    assert "throughput_speedup" not in errors(pair(tmp_path))


@pytest.mark.parametrize(("real_samples", "error"), [(600, 0.0), (1000, None)])
def test_bytes_are_compared_only_between_runs_of_the_same_length(tmp_path, real_samples, error):
    for kind, samples in (("real", real_samples), ("simulated", 600)):
        write_run(tmp_path / kind, kind, progress__sample=samples, comm__bytes_total=8 * samples)
    found = errors(pair(tmp_path)).get("bytes")
    assert (found and found.signed) == error


def test_a_quantity_that_one_twin_lacks_has_no_error(tmp_path):
    write_run(tmp_path / "real", comm__bytes_total=5)
    write_run(tmp_path / "simulated", "simulated")
    assert errors(pair(tmp_path)) == {}
