"""Short runs and their baselines are timed again. Virtual time, which repeats exactly, is the judge of the method."""

import io
import shutil

import pytest
from composed import setup
from rich.console import Console

from harness.compare.ranking.baselines import shared
from harness.compare.reading.runs import read_runs
from harness.errors import WorkerFailed
from harness.records.record import Record
from harness.runner.baselines import comparison, retiming
from harness.runner.identity import describe_run
from harness.runner.run import execute_and_record
from harness.terminal.progress import Progress

SMALL = ["problem=digits_mlp", "problem.hidden_sizes=[16]", "budget.steps=24", "budget.observations=1"]
SMALL += ["algorithm.learning_rate=0.5", "target.loss=2.0", "tracking=files", "hardware.num_workers=2"]
SIMULATED = ["hardware=sim_ethernet", "hardware/compute=fixed"]


def train(runs_dir, *overrides):
    composed = setup(*SMALL, f"runs_dir={runs_dir}", *overrides)
    progress = Progress(Console(file=io.StringIO()))
    return execute_and_record(composed, describe_run(composed, {}, None), [], runs_dir / "day" / "run", progress)


@pytest.fixture
def _any_clock(monkeypatch):
    monkeypatch.setattr(retiming, "_can_repeat", lambda setup: True)
    monkeypatch.setattr(comparison.Baselines, "are_timed_now", True)
    monkeypatch.setattr(retiming, "MOST_PAIRS", 3)
    monkeypatch.setattr(retiming, "ENOUGH_S", {})


@pytest.mark.slow(except_for=["algorithm=all_reduce target.loss=null"])
@pytest.mark.usefixtures("_any_clock")
@pytest.mark.parametrize(
    "chosen",
    [
        "algorithm=all_reduce target.loss=null",
        "algorithm=local_sgd",
        "algorithm=parameter_server",
        "algorithm=federated budget.steps=200 algorithm.local_epochs=1 target.loss=2.25",
    ],
)
def test_a_repetition_times_the_same_work_as_the_run(tmp_path, chosen):
    summary = train(tmp_path, *SIMULATED, *chosen.split()).summary
    assert summary["speedup/timing_factor"] == pytest.approx(1, rel=0.01)
    assert summary["speedup/throughput_min"] == pytest.approx(summary["speedup/throughput_max"], rel=0.01)


@pytest.mark.usefixtures("_any_clock")
def test_the_speedup_is_the_median_of_the_pairs_also_in_a_comparison(tmp_path, monkeypatch):
    slowdowns = iter([2.0, 1.0, 9.0, 2.0, 3.0])  # of the baseline, then of the run and the baseline in turns
    monkeypatch.setattr(retiming.Span, "measure_slowdown", lambda *_: next(slowdowns))
    summary = train(tmp_path, *SIMULATED, "algorithm=all_reduce").summary
    baseline = Record(tmp_path / "baselines" / summary["speedup/baseline_id"]).summary()
    assert summary["speedup/baseline_s"] == pytest.approx(2 * baseline["target/time_s"])
    assert summary["speedup/time_to_target"] == pytest.approx(summary["speedup/baseline_s"] / summary["target/time_s"])
    assert summary["speedup/throughput_max"] / summary["speedup/throughput_min"] == pytest.approx(9 / 1.5)
    (compared,), _ = shared(read_runs([tmp_path])[0])
    assert compared.summary["speedup/time_to_target"] == pytest.approx(summary["speedup/time_to_target"])
    shutil.rmtree(tmp_path / "baselines")
    (compared,), _ = shared(read_runs([tmp_path])[0])
    assert compared.summary["speedup/time_to_target"] == pytest.approx(summary["speedup/time_to_target"])


@pytest.mark.usefixtures("_any_clock")
def test_a_kill_during_the_repetitions_leaves_a_finished_run(tmp_path, monkeypatch):
    def copy_files(*_):
        shutil.copytree(tmp_path / "day", tmp_path / "killed", dirs_exist_ok=True)
        return 2.0

    monkeypatch.setattr(retiming.Span, "measure_slowdown", copy_files)
    outcome = train(tmp_path, *SIMULATED, "algorithm=all_reduce")
    killed = Record(tmp_path / "killed" / "run")
    assert killed.rows() == outcome.rows and killed.summary()["run/status"] == "finished"
    assert killed.summary()["speedup/throughput"] > 0 and "speedup/timings" not in killed.summary()
    assert Record(tmp_path / "day" / "run").summary()["speedup/timings"] == 3


def test_a_kill_during_a_late_baseline_leaves_the_results_of_a_run_that_can_resume(tmp_path, monkeypatch):
    def copy_files(*arguments):
        shutil.copytree(tmp_path / "day", tmp_path / "killed")

    monkeypatch.setattr(comparison, "find_references", copy_files)
    outcome = train(tmp_path, *SIMULATED, "algorithm=all_reduce", "budget.until_target=true")
    killed = Record(tmp_path / "killed" / "run")
    assert killed.rows() == outcome.rows and killed.summary()["run/status"] == "running"
    assert killed.summary()["target/time_s"] == outcome.summary["target/time_s"]


@pytest.mark.usefixtures("_any_clock")
@pytest.mark.parametrize("error", [KeyboardInterrupt(), WorkerFailed("worker 0 died")])
def test_a_run_keeps_its_results_if_a_repetition_is_cut_short(tmp_path, monkeypatch, error):
    def fail(*_):
        raise error

    monkeypatch.setattr(retiming.Span, "measure_slowdown", fail)
    outcome = train(tmp_path, *SIMULATED, "algorithm=all_reduce")
    assert outcome.status == "finished"
    assert outcome.was_told_to_stop == isinstance(error, KeyboardInterrupt)
    assert {"speedup/time_to_target", "speedup/timings"} & outcome.summary.keys() == {"speedup/time_to_target"}


@pytest.mark.slow
def test_a_real_speedup_lies_within_its_spread(tmp_path):
    summary = train(tmp_path, "hardware=cpu", "algorithm=all_reduce").summary
    assert summary["speedup/timings"] >= 2
    assert summary["speedup/throughput_min"] < summary["speedup/throughput"] < summary["speedup/throughput_max"]
