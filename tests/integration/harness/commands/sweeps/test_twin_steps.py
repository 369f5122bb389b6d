"""A sweep times the steps of its twins first, and the twins then run side by side with the results of twins in turn."""

import json
import shutil
from pathlib import Path

import pytest
from commands import CALIBRATION, command, python
from extras import needs

from harness.commands.sweeps import journal
from harness.environment.system import is_linux
from harness.records import stored_calibration
from harness.records.own_steps import FILE

pytestmark = pytest.mark.skipif(not is_linux(), reason="needs Linux, which can fork a process that has imported torch")
TITLE = "timing the steps of twins"
STUDY = '''
import os
import signal
from dataclasses import dataclass

import torch

from algorithms.all_reduce import AllReduce
from harness.environment.claims import are_claims_shared
from harness.errors import WorkerFailed
from harness.runner.twin import timing


def report(event):
    with open("events.txt", "a") as events:
        print(event, "beside" if are_claims_shared() else "alone", file=events)


def time_slices(timers):
    """Stand in for real cores, which fail at a batch of 5 and are interrupted once at a batch of 7."""
    size = timers[-1].algorithm.batch_size
    report(f"time {size}")
    if size == 5:
        raise WorkerFailed("rank 0 is lost")
    if size == 7 and not os.path.exists("interrupted"):
        open("interrupted", "w").close()
        signal.raise_signal(signal.SIGINT)
    return [timing.StepTime(1e-4, 1e-4 * timer.algorithm.batch_size) for timer in timers]


timing._time_slices = time_slices
timing.ROUNDS = 1


@dataclass(frozen=True)
class Reporting(AllReduce):
    def train(self, worker, problem):
        if worker.rank == 0:
            report(f"train {self.batch_size}")
        super().train(worker, problem)


def model(width=2):
    print("a model is built")
    return torch.nn.Linear(1, 2 if width else missing)


def data():
    return [(torch.tensor([row / 32]), row % 2) for row in range(32)]
'''
USERS = [
    *("-m", "problem=custom", "problem.dataset=mine.data", "problem.loss=torch.nn.CrossEntropyLoss"),
    "algorithm.learning_rate=0.1",
    *("problem.model={_target_:mine.model,width:2}", "algorithm=all_reduce", "algorithm._target_=mine.Reporting"),
    *("hardware=sim_here", "hardware.num_workers=2", "budget.epochs=1", "budget.observations=1"),
    *("tracking=files", "baseline=none", "hydra.sweeper.n_jobs=2", "hydra.sweep.dir=sweep"),
]
IN_PYTHON = """
import torch, twinclock

rows = torch.utils.data.TensorDataset(torch.linspace(-1, 1, 32)[:, None], torch.arange(32) // 16)
settings = "algorithm=all_reduce hardware=sim_here hardware.num_workers=2 budget.epochs=1 seed=0,1 tracking=files"
settings += " algorithm.batch_size=32"  # a twin whose batch is searched times its step only after the search
objects = {"model": torch.nn.Linear(1, 2), "dataset": rows, "loss": torch.nn.CrossEntropyLoss()}
twinclock.sweep(*settings.split(), "hydra.sweeper.n_jobs=2", "hydra.sweep.dir=sweep", **objects)
"""


@pytest.fixture
def study(tmp_path, monkeypatch):
    """Return the options of a command for which the tests' calibration is the stored one, so that twins time steps."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.delenv(stored_calibration.VARIABLE)
    stored_calibration.path().parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(CALIBRATION, stored_calibration.path())
    (tmp_path / "mine.py").write_text(STUDY)
    return {"cwd": tmp_path, "PYTHONPATH": str(tmp_path), stored_calibration.VARIABLE: None}


def read_events(folder: Path) -> list[str]:
    return (folder / "events.txt").read_text().splitlines()


def read_results(sweep: Path) -> list[list[dict]]:
    """Return each job's summary and rows, without what the host's clock has measured."""
    results = []
    kept = ("time/run_s", "train/loss", "progress/sample", "comm/bytes_total", "measured/", "speedup/throughput")
    for file in sorted(sweep.glob("*/summary.json")):
        entries = []
        for text in (file.read_text(), *file.with_name("history.jsonl").read_text().splitlines()):
            entries.append({key: value for key, value in json.loads(text).items() if key.startswith(kept)})
        results.append(entries)
    return results


def test_all_steps_are_timed_first_and_only_a_twin_without_its_step_runs_alone(study, tmp_path):
    done = command(*USERS, "algorithm.batch_size=4,5,8", "seed=0,1", **study)
    assert done.returncode == 0, done.stdout + done.stderr
    events = read_events(tmp_path)
    assert events[:3] == ["time 4 alone", "time 5 alone", "time 8 alone"]
    assert sorted(events[3:7]) == ["train 4 beside"] * 2 + ["train 8 beside"] * 2
    assert events[7:] == ["time 5 alone", "train 5 alone"] * 2
    assert "could not time its own step" in done.stdout
    assert "a model is built" not in done.stdout and "a model is built" in (tmp_path / "sweep/log.txt").read_text()


@pytest.mark.slow
def test_twins_side_by_side_have_the_results_of_twins_in_turn_with_the_same_steps(study, tmp_path):
    swept = ["-m", "problem=digits_mlp", "algorithm=all_reduce,hogwild,parameter_server", "hardware=sim_here"]
    swept += ["hardware.num_workers=2", "seed=0,1", "budget.epochs=0.3", "budget.observations=3", "tracking=files"]
    done = command(*swept, "hydra.sweeper.n_jobs=2", "hydra.sweep.dir=2/sweep", runs_dir="2", **study)
    assert done.returncode == 0 and TITLE in done.stdout, done.stdout + done.stderr
    (tmp_path / "1/sweep").mkdir(parents=True)
    shutil.copy(tmp_path / "2/sweep" / FILE, tmp_path / "1/sweep")
    done = command(*swept, "hydra.sweeper.n_jobs=1", "hydra.sweep.dir=1/sweep", runs_dir="1", **study)
    assert done.returncode == 0 and TITLE not in done.stdout, done.stdout + done.stderr
    in_turn = read_results(tmp_path / "1/sweep")
    assert len(in_turn) == 6 and in_turn[0][0]["measured/step_s"] > 0 and in_turn[0][0]["speedup/throughput"] > 0
    assert read_results(tmp_path / "2/sweep") == in_turn
    assert len([*tmp_path.glob("2/baselines/*")]) == len([*tmp_path.glob("1/baselines/*")])


@pytest.mark.slow
def test_a_sweep_that_is_interrupted_while_it_times_steps_keeps_those_that_it_has(study, tmp_path):
    stopped = command(*USERS, "algorithm.batch_size=4,7", **study)
    assert stopped.returncode == 130 and "resume=sweep" in stopped.stderr, stopped.stdout + stopped.stderr
    resumed = command("-m", "resume=sweep", **study)
    assert resumed.returncode == 0, resumed.stdout + resumed.stderr
    events = read_events(tmp_path)
    assert events[:3] == ["time 4 alone", "time 7 alone", "time 7 alone"]
    assert sorted(events[3:]) == ["train 4 beside", "train 7 beside"]


@pytest.mark.slow
def test_a_twin_whose_model_fails_is_reported_as_a_job_and_the_others_finish(study, tmp_path):
    done = command(*USERS, "problem.model.width=0,2,3", **study)
    jobs = journal.read(tmp_path / "sweep")
    assert done.returncode == 1 and [jobs[number].status for number in range(3)] == ["failed", "finished", "finished"]
    assert "missing" in jobs[0].result and "Traceback" not in done.stdout + done.stderr


@pytest.mark.slow
def test_real_jobs_run_alone_after_the_twins(study, tmp_path):
    done = command(*USERS, "algorithm.batch_size=4", "hardware=cpu,sim_here", "seed=0,1", **study)
    assert done.returncode == 0, done.stdout + done.stderr
    assert read_events(tmp_path) == ["time 4 alone", *["train 4 beside"] * 2, *["train 4 alone"] * 2]


@pytest.mark.slow
@needs("hydra_plugins.hydra_joblib_launcher")
def test_the_steps_are_timed_before_another_launcher_gets_the_jobs(study, tmp_path):
    done = command(*USERS, "algorithm.batch_size=4,8", "hydra/launcher=joblib", "hydra.launcher.n_jobs=2", **study)
    assert done.returncode == 0, done.stdout + done.stderr
    events = read_events(tmp_path)
    assert events[:2] == ["time 4 alone", "time 8 alone"] and sorted(events[2:]) == ["train 4 beside", "train 8 beside"]


@pytest.mark.slow
def test_twins_of_python_objects_find_the_steps_that_the_sweep_has_timed(study, tmp_path):
    (tmp_path / "script.py").write_text(IN_PYTHON)
    done = python("script.py", **study)
    assert done.returncode == 0 and TITLE in done.stdout, done.stdout + done.stderr
    logs = [file.read_text() for file in tmp_path.glob("sweep/*/log.txt")]
    assert len(logs) == 2 and all("measured" in log and "timing the run's own step" not in log for log in logs)
