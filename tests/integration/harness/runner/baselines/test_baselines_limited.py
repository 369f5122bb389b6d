"""Baselines that cannot fit or would take too long, and those of resumed runs."""

import io
import json
import platform
import shutil
from dataclasses import replace

import pytest
import torch
from composed import execution, setup
from rich.console import Console

from algorithms.all_reduce import AllReduce
from hardware.real.cores import cuda
from hardware.real.gpus import Gpus
from hardware.real.workers.crew import as_failure
from harness.compare.ranking.baselines import shared
from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.compare.text.answer import answer
from harness.core.checkpoints.folder import CheckpointFolder
from harness.errors import WorkerFailed
from harness.records.outcome import Outcome
from harness.records.record import Record
from harness.runner import run
from harness.runner.baselines import origin, size, training
from harness.runner.baselines.kept import FILE, KeptBaselines
from harness.runner.baselines.setups import make_baseline
from harness.runner.baselines.size import PaceWatcher, TooLong, why_no_room
from harness.runner.identity import describe_run
from harness.terminal.progress import Progress
from harness.terminal.summary import show
from twinclock import Combining, require

DIGITS = ["algorithm=all_reduce", "problem=digits_mlp", "hardware.num_workers=2", "tracking=files"]
DIGITS += ["budget.epochs=0.25", "budget.observations=2", "algorithm.batch_size=24", "target.loss=2.28"]
SIMULATED, SAVES, LARGE = "hardware=sim_ethernet", "checkpoint.every_epochs=0.2", "weights.large_bytes=0"
AT_TARGET = {"speedup/time_to_target", "stat/efficiency_ratio"}


class Job:
    """Runs commands in one folder, and lists the baselines that they train as (algorithm, epochs)."""

    def __init__(self, root, monkeypatch):
        self.root, self.trained, self.failures, execute = root, [], [], training.execute_setup

        def counted(wanted, info, *arguments, **options):
            self.trained.append((wanted.choices["algorithm"], round(wanted.epochs, 2)))
            if self.failures and (failure := self.failures.pop(0)):
                return Outcome([], info.stamp([]), {}, [], failure)
            return execute(wanted, info, *arguments, **options)

        monkeypatch.setattr(training, "execute_setup", counted)

    def __call__(self, *overrides, failures=()):
        self.trained, self.failures, folder = [], [*failures], self.root / "day" / "run"
        composed, printed = setup(*DIGITS, f"runs_dir={self.root}", *overrides), io.StringIO()
        config = {"baseline": composed.settings.baseline, "algorithm": {"batch_size": composed.algorithm.batch_size}}
        info, console = describe_run(composed, config, None), Console(file=printed, width=400)
        resumes = (folder / "manifest.json").exists()
        if resumes:
            (folder / "history.jsonl").unlink(missing_ok=True)  # it begins anew, since no checkpoint is left
        self.outcome = run.execute_and_record(composed, info, [], folder, Progress(console), resumes=resumes)
        if self.outcome.failure is None:
            show(console, "", self.outcome.summary, "", "")
        self.printed = printed.getvalue()
        return self.outcome.summary


@pytest.fixture
def job(tmp_path, monkeypatch):
    return Job(tmp_path / "runs", monkeypatch)


WHOLE = [("sgd", 0.25), ("all_reduce", 0.25)]
SHORT = [("sgd", 0.17), ("all_reduce", 0.17)]  # 10 steps of 24 samples, of 1,437


@pytest.mark.parametrize(
    ("chosen", "passes"),
    [
        (["hardware=cpu", "algorithm.accumulate=4"], 4),
        ([SIMULATED, "algorithm.accumulate=4"], 1),
        ([SIMULATED, "algorithm.accumulate=4", LARGE], 4),
    ],
)
def test_the_sequential_baseline_accumulates_gradients_if_the_batch_may_not_fit(chosen, passes):
    assert make_baseline(setup(*DIGITS, *chosen)).algorithm.accumulate == passes


@pytest.mark.parametrize(("optimizer", "copies"), [("sgd", 2), ("momentum", 3), ("adamw", 4)])
def test_a_baseline_needs_memory_for_weights_gradients_and_optimizer_state(monkeypatch, optimizer, copies):
    wanted = make_baseline(setup(*DIGITS, SIMULATED, LARGE, f"algorithm/optimizer={optimizer}"))
    needed = copies * sum(each.nbytes for each in wanted.problem.build_model(torch.device("cpu"), 0).parameters())
    for free, fits in ((needed, True), (needed - 1, False)):
        monkeypatch.setattr(size, "free_bytes", lambda free=free: free)
        assert (not why_no_room(wanted)) == fits
    monkeypatch.setattr(cuda, "devices", lambda: [cuda.CudaDevice("small", needed - 1, "9.0")])
    assert "one GPU has" in why_no_room(replace(wanted, hardware=Gpus(1, "nccl", 1, 1.0)))


def test_a_baseline_that_does_not_fit_is_left_out_and_the_summary_says_so(job, monkeypatch):
    monkeypatch.setattr(size, "why_no_room", lambda wanted: "does not fit: no room")
    summary = job(SIMULATED)
    assert job.outcome.failure is None and job.trained == []
    assert summary["speedup/baseline_extent"] == summary["speedup/self_extent"] == "none"
    assert not {"speedup/throughput", "speedup/self", "speedup/tune_command", *AT_TARGET} & summary.keys()
    assert "does not fit: no room, so it was left out; no speedup and no statistical efficiency" in job.printed
    (table,) = tables(read_runs([job.root])[0])
    assert "in the row of all_reduce, the sequential baseline does not fit" in dict(answer(table))["no baseline"]


def test_a_baseline_that_runs_out_of_memory_does_not_fail_the_run(job):
    error = torch.OutOfMemoryError("CUDA out of memory. Tried to allocate 2 GiB")
    summary = job(SIMULATED, failures=[as_failure("worker 0", error)])
    assert job.outcome.failure is None and "run out of memory" in summary["speedup/baseline_limit"]
    assert "speedup/self" in summary and "speedup/throughput" not in summary


def test_a_baseline_that_fails_is_left_out_with_its_error(job):
    summary = job(SIMULATED, failures=[WorkerFailed("worker 0 raised KeyError")])
    assert job.outcome.failure is None and "error (worker 0 raised KeyError" in summary["speedup/baseline_limit"]
    assert "speedup/self" in summary and "speedup/throughput" not in summary


class Krum(Combining):
    def combine(self, updates, weights):
        nearest = torch.cdist(updates, updates).square().topk(len(updates) - 2, largest=False).values
        return updates[nearest.sum(1).argmin()]


class NeedsPeers(AllReduce):
    def preflight(self, problem, num_workers, epochs):
        require(num_workers > 1, "hardware.num_workers", "must be >= 2", num_workers)
        return super().preflight(problem, num_workers, epochs)


@pytest.mark.parametrize(
    ("chosen", "reason"),
    [
        ([f"algorithm.combining._target_={__name__}.Krum"], "ended with an error"),
        pytest.param(
            [f"algorithm.combining._target_={__name__}.Krum", "budget.until_target=true"],
            "ended with an error",
            marks=pytest.mark.slow(all_cases=True),
        ),
        ([f"algorithm._target_={__name__}.NeedsPeers"], "hardware.num_workers must be >= 2, got 1"),
    ],
)
def test_an_algorithm_that_needs_several_workers_loses_only_its_speedup_against_itself(job, chosen, reason):
    summary = job(SIMULATED, "hardware.num_workers=4", *chosen)
    assert job.outcome.failure is None and "speedup/throughput" in summary and "speedup/self" not in summary
    assert reason in summary["speedup/self_limit"] and "note: the run with one worker was left out" in job.printed


@pytest.mark.parametrize("backups", [1, 2])
def test_one_worker_with_backups_trains_as_a_synchronous_one(job, backups):
    server = [SIMULATED, "algorithm=parameter_server", "hardware.num_workers=4", "algorithm.learning_rate=0.1"]
    summary = job(*server, "algorithm.consistency=backup_workers", f"algorithm.backups={backups}")
    assert job.outcome.failure is None and {"speedup/self", "speedup/throughput"} <= summary.keys()
    alone = [*DIGITS, *server, "hardware.num_workers=1", f"algorithm.backups={backups}"]
    with_backups = execution(*alone, "algorithm.consistency=backup_workers").observations[-1]
    synchronous = execution(*alone, "algorithm.consistency=synchronous").observations[-1]
    assert torch.equal(with_backups.parameters, synchronous.parameters)


@pytest.mark.slow
def test_a_large_model_has_short_baselines_unless_the_user_asks_for_full_ones(job):
    summary = job("hardware=cpu", LARGE)
    assert job.trained == SHORT and summary["speedup/baseline_extent"] == "partial"
    assert summary["speedup/throughput_over"] == "run" and not AT_TARGET & summary.keys()
    assert "measured over 10 steps only" in job.printed and "baseline=full" in job.printed
    shutil.rmtree(job.root / "day")
    summary = job("hardware=cpu", LARGE, "baseline=full")
    assert job.trained == WHOLE and summary.keys() >= AT_TARGET and "speedup/baseline_limit" not in summary


def test_a_baselines_measured_pace_excludes_the_start_and_evaluation_pauses(monkeypatch):
    def ends(samples, run_s=0.0):
        pace, reports = PaceWatcher(samples, run_s), [(500.0, 0), *((600 + step, 1 + step) for step in range(6))]
        try:
            for now_s, done in [*reports, *((900 + step, 1 + step) for step in range(6, 20))]:
                monkeypatch.setattr(size.time, "perf_counter", lambda now_s=now_s: now_s)
                pace(done)
        except TooLong as long:
            return long.total_s
        return None

    assert (ends(300), ends(1000), ends(1000, run_s=500)) == (None, 1000, None)  # a sample each second


@pytest.mark.slow
@pytest.mark.parametrize("chosen", [["problem=digits_mlp"], ["problem=least_squares", "algorithm=hogwild"]])
def test_a_baseline_whose_pace_is_too_slow_is_ended_and_measured_briefly(job, monkeypatch, chosen):
    for name, value in (("PILOT_S", 0.05), ("LONG_S", 0.0)):
        monkeypatch.setattr(size, name, value)
    train = run.train_and_evaluate
    monkeypatch.setattr(run, "train_and_evaluate", lambda whole, *rest: train(size.shorten_run(whole), *rest))
    summary = job("hardware=cpu", "budget.epochs=100000", *chosen, *["algorithm.batch_size=1"] * (len(chosen) > 1))
    assert job.outcome.failure is None and "it would take" in summary["speedup/baseline_limit"]
    assert "speedup/throughput" in summary and len([*(job.root / "baselines").iterdir()]) == 2


def test_a_resume_reuses_its_baselines_and_reports_only_the_speedups_that_they_support(job, tmp_path, monkeypatch):
    job(SIMULATED, SAVES)
    first = job.outcome.summary
    assert job.trained == WHOLE and first.keys() >= AT_TARGET
    monkeypatch.setattr(platform, "node", lambda: "another-host")
    monkeypatch.setattr(origin, "_hash_own_code", lambda: "another version")
    job.root = shutil.copytree(job.root / "day", tmp_path / "moved" / "day").parent
    for changes, known in [
        ([], {"speedup/throughput", *AT_TARGET}),
        (["budget.epochs=0.3"], {"speedup/throughput", *AT_TARGET}),
        (["budget.epochs=0.3", "target.loss=0.01"], {"speedup/throughput"}),
        (["algorithm.learning_rate=0.3"], set()),
    ]:
        summary = job(SIMULATED, SAVES, *changes)
        assert job.trained == [] and summary.keys() & {"speedup/throughput", *AT_TARGET} == known, changes
        assert changes or all(summary[key] == first[key] for key in ("speedup/baseline_id", *known))
        compared = shared(read_runs([job.root])[0])[0][0].summary
        assert compared.keys() & {"speedup/throughput", *AT_TARGET} == known, changes
    assert "a resume has changed algorithm.learning_rate" in job.printed


def test_a_run_that_gets_loaders_in_a_resume_is_not_compared_with_baselines_without_any(tmp_path):
    reasons = [
        KeptBaselines(setup(*DIGITS, SIMULATED, SAVES, f"loader.num_workers={count}"), tmp_path).why_incomparable
        for count in (0, 0, 2)
    ]
    assert reasons == ["", "", "a resume has changed loader.num_workers"]


def test_successive_jobs_that_end_during_baselines_still_make_progress(job):
    job(SIMULATED, SAVES, failures=[None, KeyboardInterrupt()])
    assert job.trained == WHOLE and job.outcome.status == "interrupted"
    shutil.rmtree(job.root / "baselines")
    job(SIMULATED, SAVES, failures=[KeyboardInterrupt()])
    assert job.trained == SHORT[1:]
    summary = job(SIMULATED, SAVES)
    assert job.trained == [] and summary.keys() >= AT_TARGET and summary["speedup/self_extent"] == "none"
    assert "speedup/self" in job(SIMULATED, SAVES, "baseline=full") and job.trained == WHOLE[1:]


@pytest.mark.slow
def test_a_run_of_an_earlier_version_finds_its_baselines_or_resumes_without_them(job, monkeypatch):
    monkeypatch.setattr(CheckpointFolder, "finish", lambda self, keep: None)
    first = job(SIMULATED, SAVES)
    monkeypatch.setattr(origin, "_hash_own_code", lambda: "another version")
    kept = job.root / "day" / "run" / FILE
    assert json.loads(kept.read_text())["runs"].keys() == {"baseline", "alone"}
    kept.unlink()
    again = job(SIMULATED, SAVES)
    assert job.outcome.failure is None and job.trained == []
    assert again["speedup/baseline_id"] == first["speedup/baseline_id"]
    kept.write_text("{")
    (job.root / "index.jsonl").unlink()
    assert job(SIMULATED, SAVES)["speedup/baseline_extent"] == "none" and job.trained == []
    assert Record(kept.parent).summary()["run/status"] == "finished"
