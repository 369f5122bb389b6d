"""A command times its own baseline. Virtual time, which repeats exactly, is the judge of the method."""

import io
import shutil
from statistics import median
from types import SimpleNamespace

import pytest
from commands import command
from composed import setup
from rich.console import Console

from harness.compare.ranking.baselines import shared
from harness.compare.reading.runs import read_runs
from harness.errors import WorkerFailed
from harness.records.record import Record
from harness.runner import run as running
from harness.runner.baselines import comparison, repetition, retiming
from harness.runner.identity import describe_run
from harness.runner.rates.tuned_baseline import tune_baseline_once
from harness.runner.run import execute_and_record
from harness.terminal.caveats import list_caveats
from harness.terminal.progress import Progress

SMALL = ["problem=digits_mlp", "problem.hidden_sizes=[16]", "budget.steps=24", "budget.observations=1"]
SMALL += ["algorithm.learning_rate=0.5", "target.loss=2.0", "tracking=files", "hardware.num_workers=2"]
SIMULATED = ["hardware=sim_ethernet", "hardware/compute=fixed"]


def train(runs_dir, *overrides, name="run"):
    composed = setup(*SMALL, f"runs_dir={runs_dir}", *overrides)
    progress = Progress(Console(file=io.StringIO()))
    return execute_and_record(composed, describe_run(composed, {}, None), [], runs_dir / "day" / name, progress)


@pytest.fixture
def _any_clock(monkeypatch):
    monkeypatch.setattr(comparison, "needs_timings", lambda setup: True)
    monkeypatch.setattr(retiming, "MOST_TIMINGS", 3)
    monkeypatch.setattr(retiming, "ENOUGH_ALONE_S", {1: 0.0})
    monkeypatch.setattr(retiming, "ENOUGH_S", {})


@pytest.mark.slow(except_for=["algorithm=all_reduce target.loss=null"])
@pytest.mark.usefixtures("_any_clock")
@pytest.mark.parametrize(
    "chosen",
    [
        "algorithm=all_reduce target.loss=null",
        "algorithm=local_sgd",
        "algorithm=ensemble",
        "algorithm=parameter_server",
        "algorithm=federated budget.steps=200 algorithm.local_epochs=1 target.loss=2.25",
    ],
)
def test_a_repetition_times_the_same_work_as_the_run(tmp_path, chosen):
    summary = train(tmp_path, *SIMULATED, *chosen.split()).summary
    assert summary["speedup/timing_factor"] == pytest.approx(1, rel=0.01)
    assert summary["speedup/throughput_min"] == pytest.approx(summary["speedup/throughput_max"], rel=0.01)


@pytest.fixture
def machine(monkeypatch, _any_clock):
    """Treat every run as long. Return a machine whose repetitions give `timing`, with a log of them and of the runs."""
    machine = SimpleNamespace(timing=repetition.RelativeTime(3.0, 0.0), log=[])
    train_and_evaluate = running.train_and_evaluate

    def repeat(span, update):
        machine.log.append(span.setup.choices["algorithm"])
        if machine.timing is None:
            raise WorkerFailed("worker 0 died")
        return machine.timing

    def execute(*arguments):
        machine.log.append("the run")
        return train_and_evaluate(*arguments)

    monkeypatch.setattr(repetition, "SHORT_S", 0.0)
    monkeypatch.setattr(repetition.FirstSamples, "repeat", repeat)
    monkeypatch.setattr(running, "train_and_evaluate", execute)
    return machine


@pytest.mark.parametrize("until_target", [False, True])
def test_stored_baselines_are_repeated_once_before_the_run(machine, tmp_path, until_target):
    chosen = [*SIMULATED, "algorithm=all_reduce", f"budget.until_target={until_target}"]
    first = train(tmp_path, *chosen).summary
    later = train(tmp_path, *chosen, name="later").summary
    assert machine.log == ["the run", "all_reduce", "sgd", "the run"]
    for key in ("speedup/time_to_target", "speedup/baseline_s", "speedup/self"):
        assert later[key] == pytest.approx(3 * first[key])
    assert later["time/baseline_timings_s"] == pytest.approx([later["speedup/baseline_s"]])
    assert "speedup/baseline_age_s" not in first | later


def test_a_resumed_run_keeps_the_timings_that_it_had(machine, tmp_path):
    run = setup(*SMALL, *SIMULATED, "algorithm=all_reduce", "checkpoint.every_s=9", f"runs_dir={tmp_path}")
    progress = Progress(Console(quiet=True))
    comparison.find_baselines(run, progress, None, tune_baseline_once)
    comparison.find_baselines(run, progress, tmp_path, tune_baseline_once)
    machine.timing = repetition.RelativeTime(7.0, 0.0)
    resumed = comparison.find_baselines(run, progress, tmp_path, tune_baseline_once).references
    assert resumed.baseline.factor == resumed.alone.factor == 3 and len(machine.log) == 2


@pytest.mark.parametrize("reason", ["named", "long", "failed"])
def test_a_baseline_that_keeps_its_recorded_time_has_its_age_as_a_caveat(reason, machine, tmp_path, monkeypatch):
    chosen = [*SIMULATED, "algorithm=all_reduce"]
    if reason == "long":
        monkeypatch.setattr(retiming, "LONGEST_S", 0.0)
    elif reason == "failed":
        machine.timing = None
    first = train(tmp_path, *chosen).summary
    baseline = first["speedup/baseline_id"] if reason == "named" else "auto"
    later = train(tmp_path, *chosen, f"baseline={baseline}", name="later").summary
    assert later["speedup/baseline_s"] == first["speedup/baseline_s"]
    compared, _ = shared(read_runs([tmp_path / "day/run", tmp_path / "day/later"])[0])
    summaries = [first, later, *(run.summary for run in compared)]
    kinds = [{caveat.kind for caveat in list_caveats(summary)} for summary in summaries]
    assert ["old_baseline" in listed for listed in kinds] == [False, True, False, True]


@pytest.mark.slow
def test_the_jobs_of_a_command_share_their_timings_and_an_extension_makes_its_own(tmp_path):
    sweep = ["-m", *SMALL, "hardware=cpu"]
    folder = tmp_path / "sweep"
    first = command(*sweep, "algorithm=all_reduce,gossip", f"hydra.sweep.dir={folder}", runs_dir=tmp_path)
    later = command(*sweep, "algorithm=all_reduce,gossip,local_sgd", f"resume={folder}", runs_dir=tmp_path)
    assert first.returncode == later.returncode == 0, first.stderr + later.stderr
    timings = {run.option: run.summary["time/baseline_timings_s"] for run in read_runs([folder])[0]}
    assert timings["all_reduce"] == timings["gossip"] != timings["local_sgd"]


@pytest.mark.usefixtures("_any_clock")
def test_the_speedup_divides_the_median_times_also_in_a_comparison(tmp_path, monkeypatch):
    factors = iter([4.0, 9.0, 2.0, 3.0])  # two of the baseline, and then two of the run
    monkeypatch.setattr(repetition.FirstSamples, "repeat", lambda *_: repetition.RelativeTime(next(factors), 0.0))
    summary = train(tmp_path, *SIMULATED, "algorithm=all_reduce").summary
    baseline = Record(tmp_path / "baselines" / summary["speedup/baseline_id"]).summary()
    baseline_s = summary["speedup/baseline_s"]
    assert baseline_s == pytest.approx(4 * baseline["target/time_s"]) == median(summary["time/baseline_timings_s"])
    assert summary["time/median_timing_s"] == pytest.approx(2 * summary["target/time_s"])
    assert summary["speedup/time_to_target"] == pytest.approx(baseline_s / summary["time/median_timing_s"])
    assert summary["speedup/throughput_max"] / summary["speedup/throughput_min"] == pytest.approx(9)
    (compared,), _ = shared(read_runs([tmp_path])[0])
    assert compared.summary["speedup/time_to_target"] == pytest.approx(summary["speedup/time_to_target"])
    assert compared.summary["speedup/baseline_s"] == pytest.approx(baseline_s)
    assert compared.summary["target/time_s"] == pytest.approx(2 * summary["target/time_s"])
    shutil.rmtree(tmp_path / "baselines")
    (compared,), _ = shared(read_runs([tmp_path])[0])
    assert compared.summary["speedup/time_to_target"] == pytest.approx(summary["speedup/time_to_target"])


@pytest.mark.usefixtures("_any_clock")
def test_a_kill_during_the_repetitions_leaves_a_finished_run(tmp_path, monkeypatch):
    def copy_files(*_):
        shutil.copytree(tmp_path / "day", tmp_path / "killed", dirs_exist_ok=True)
        return repetition.RelativeTime(2.0, 0.0)

    monkeypatch.setattr(repetition.FirstSamples, "repeat", copy_files)
    outcome = train(tmp_path, *SIMULATED, "algorithm=all_reduce")
    killed = Record(tmp_path / "killed" / "run")
    assert killed.rows() == outcome.rows and killed.summary()["run/status"] == "finished"
    assert killed.summary()["speedup/throughput"] > 0 and "time/timings_s" not in killed.summary()
    assert len(Record(tmp_path / "day" / "run").summary()["time/timings_s"]) == 3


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
    def fail(span, update):
        if span.setup.num_workers == 1:
            return repetition.RelativeTime(1.0, 0.0)
        raise error

    monkeypatch.setattr(repetition.FirstSamples, "repeat", fail)
    outcome = train(tmp_path, *SIMULATED, "algorithm=all_reduce")
    assert outcome.status == "finished"
    assert outcome.was_told_to_stop == isinstance(error, KeyboardInterrupt)
    assert {"speedup/time_to_target", "time/timings_s"} & outcome.summary.keys() == {"speedup/time_to_target"}


@pytest.mark.slow
def test_a_real_speedup_lies_within_its_spread(tmp_path):
    summary = train(tmp_path, "hardware=cpu", "algorithm=all_reduce").summary
    assert summary["speedup/timings"] >= 2
    assert summary["speedup/throughput_min"] < summary["speedup/throughput"] < summary["speedup/throughput_max"]


@pytest.mark.usefixtures("machine")
def test_a_long_run_is_finished_with_its_speedup_before_its_advice_is_written(tmp_path, monkeypatch):
    written = []
    monkeypatch.setattr(running, "add_advice_", lambda *_: written.append(Record(tmp_path / "day/run").summary()))
    train(tmp_path, *SIMULATED, "algorithm=all_reduce")
    assert written[0]["run/status"] == "finished" and "speedup/throughput" in written[0]
