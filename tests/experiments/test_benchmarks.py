"""The benchmarks that reach into the harness run, with few repetitions."""

import json

import pytest
from commands import ROOT, python

from experiments.benchmarks import algorithms, taken_targets, timelines
from harness.environment.system import allowed_cpus

pytestmark = pytest.mark.linux("pinned workers")


@pytest.mark.parametrize("measure_ns", [timelines.step_ns, timelines.collective_ns])
@pytest.mark.parametrize("events_kept", [0, timelines.CALLS])
def test_the_code_that_records_events_is_timed_by_itself(measure_ns, events_kept, monkeypatch):
    monkeypatch.setattr(timelines, "REPEATS", 2)
    assert measure_ns(events_kept) > 0


@pytest.mark.slow
@pytest.mark.skipif(len(allowed_cpus()) < timelines.WORKERS, reason="needs 2 cores")
def test_timelines_prints_one_line_of_json(monkeypatch, capsys):
    monkeypatch.setattr(timelines, "STEPS", 10)
    monkeypatch.setattr(timelines, "PAIRS", 1)
    monkeypatch.setattr(timelines, "REPEATS", 2)
    timelines.main()
    assert json.loads(capsys.readouterr().out).keys() >= {"ratio", "step_ns", "collective_ns", "share_of_a_step"}


@pytest.mark.slow
def test_trials_prints_one_line_of_json(tmp_path):
    code = "from experiments.benchmarks import trials; trials.TRIALS = 3; trials.main(['baseline=none'])"
    done = python("-c", code, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout).keys() >= {"start_s", "whole_s"}


@pytest.mark.slow
def test_own_code_times_the_checks_and_weighs_the_ranks(tmp_path):
    done = python("-m", "experiments.benchmarks.own_code", cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    figures = json.loads(done.stdout)
    assert figures["assumptions_s"].keys() == {"median", "most"}
    assert figures["peak_mib"]["ratio"] < 2  # a copy of the network for each rank gives 6


@pytest.mark.slow
def test_ranks_counts_the_calls_of_workers_and_of_their_server(tmp_path):
    arguments = ["--workers", "2", "--steps", "20", "--cases", "synchronous_server"]
    done = python("-m", "experiments.benchmarks.ranks", *arguments, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    figures = json.loads(done.stdout)["synchronous_server"]["2"]
    assert all(figures[role]["calls"] > figures[role]["system_calls"] > 0 for role in ("worker", "server"))


@pytest.mark.slow
def test_taken_targets_tunes_a_trap_at_a_harder_target_too(monkeypatch):
    monkeypatch.setattr(taken_targets, "COMMON", taken_targets.COMMON.replace(",local_sgd,parameter_server", ""))
    monkeypatch.setattr(taken_targets, "OTHER_FRACTIONS", {"harder": 0.95})
    figures = taken_targets.measure_trap("flat_and_noisy")
    taken, harder = (float(figures[label]["target"].split()[-1]) for label in ("taken", "harder"))
    assert figures["initial"] > taken > harder > figures["reached"]
    assert figures["taken"]["speedups"].keys() == {"all_reduce"}


@pytest.mark.slow
def test_lines_are_counted_for_algorithms_and_not_for_their_presets():
    counts = algorithms.lines()["algorithms"]
    assert counts["diloco"] > 0
    assert "muloco" not in counts


@pytest.mark.slow
@pytest.mark.parametrize("gpu", ["pretended", pytest.param("real", marks=pytest.mark.gpu)])
def test_one_gpu_times_simulated_and_real_steps_of_both_models(gpu, tmp_path):
    pretending = [str(ROOT / "tests/support/pretended_gpus.py")] if gpu == "pretended" else []
    sizes = ["--small", "--workers", "2", "--steps", "5", "--simulated-steps", "5", "--parts", "simulated", "real"]
    done = python(*pretending, "-m", "experiments.benchmarks.one_gpu", *sizes, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    figures = json.loads(done.stdout)
    for model in ("resnet", "gpt"):
        assert figures[model].keys() >= {"simulated_over_plain", "real_over_plain"}
