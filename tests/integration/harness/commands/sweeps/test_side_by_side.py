"""The simulated jobs of a sweep run side by side, and leave the records of jobs in turn."""

import http.server
import json
import threading
import time

import pytest
from commands import ROOT, command, module
from composed import unchecked
from omegaconf import OmegaConf

from hardware.real.cores.topology import Core, Topology
from harness.commands.sweeps import cores, journal
from harness.commands.sweeps.needs import must_run_alone
from harness.environment.system import is_linux

pytestmark = pytest.mark.skipif(not is_linux(), reason="needs Linux, which can fork a process that has imported torch")
SMALL = ["problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=2"]
STUDY = '''
import multiprocessing
import os
import signal
import time
from dataclasses import dataclass
from pathlib import Path

from algorithms.all_reduce import AllReduce


@dataclass(frozen=True)
class Waiting(AllReduce):
    def train(self, worker, problem):
        """Once two jobs are training, interrupt the sweep as a terminal does, and wait for the end."""
        folder = Path(__file__).parent
        if not (folder / "interrupted").exists():
            (folder / f"began {worker.seed}").write_text(str(os.getpid()))
            while worker.seed == 0 and not (folder / "began 1").exists():
                time.sleep(0.01)
            if worker.seed == 0:
                os.kill(os.getpid(), signal.SIGINT)
                os.kill(multiprocessing.parent_process().pid, signal.SIGINT)
            while True:
                worker.clock.now()
        super().train(worker, problem)
'''
MODEL = """
import multiprocessing, os, signal, time
import stand_in_device
import torch
from algorithms.all_reduce import AllReduce

torch.ones(1, requires_grad=True).sum().backward()  # autograd fails in every fork of this process
IMPORTED_BY = os.getpid()

class Mine(AllReduce):  # the sweep's own process imports this module for it
    tracks_state = True

    def train(self, worker, problem):
        assert IMPORTED_BY == os.getpid()
        if worker.seed == 13:
            os.kill(os.getpid(), signal.SIGKILL)
        super().train(worker, problem)

def model():
    return torch.nn.Linear(1, 2)

def data(name="rows.txt", rewrites=False):
    if rewrites or not os.path.exists(name):
        with open(name, "w") as file:
            for row in range(32):
                print(row / 16 - 1, file=file, flush=True)
                time.sleep(0.01)
    with open(name) as file, multiprocessing.get_context("fork").Pool(2) as pool:
        values = pool.map(float, file.read().split())
        assert pool.apply(signal.getsignal, [signal.SIGTERM]) == signal.SIG_DFL
    with open("sizes.txt", "a") as sizes:
        print(len(values), file=sizes)
    return [(torch.tensor([value]), int(value > 0)) for value in values]
"""
USERS = [
    *("problem=custom", "problem.model=mine.model", "problem.loss=torch.nn.CrossEntropyLoss"),
    "algorithm.learning_rate=0.1",
    *("algorithm=all_reduce", "algorithm._target_=mine.Mine", "algorithm.batch_size=8", "hardware.num_workers=2"),
    *("budget.epochs=1", "budget.observations=1", "tracking=files"),
]
SWEEP = ["-m", "hardware=sim_ethernet", "baseline=none", "hydra.sweeper.n_jobs=2"]
LAZY = """
import torch
from functools import cached_property
from mine import data
from twinclock import DigitsMLP

class Lazy(DigitsMLP):
    @cached_property
    def held_out(self):
        return data()

    def evaluate(self, model):
        return super().evaluate(model) | {"eval/rows": len(self.held_out)}
"""
LOGGED = """
import mine
LOG = open("loads.txt", "w")

def data():
    print("loaded", file=LOG, flush=True)
    return mine.data()
"""
MEETING = """
import os, time, torch

def data():
    with open("loads.txt", "a") as loads:
        loads.write("x")
    while os.path.getsize("loads.txt") == 2:  # the second job waits for the third
        time.sleep(0.01)
    return [(torch.tensor([row / 32]), row % 2) for row in range(32)]
"""


@pytest.fixture
def study(tmp_path):
    """Write the user's module, and return the options of a command that runs in its folder."""
    (tmp_path / "mine.py").write_text(MODEL)
    (tmp_path / "stand_in_device.py").symlink_to(ROOT / "tests/support/with_device/stand_in_device.py")
    return {"cwd": tmp_path, "PYTHONPATH": str(tmp_path)}


def read_sizes(folder):
    """Return the numbers of rows that the dataset has had in any process."""
    return {*map(int, (folder / "sizes.txt").read_text().split())}


def test_jobs_import_the_users_code_and_get_whole_data_and_a_killed_one_fails_by_name(study, tmp_path):
    done = command(*SWEEP, *USERS, "problem.dataset=mine.data", "seed=13,0,1", **study)
    assert done.returncode == 1 and "2 jobs finished, 1 failed" in done.stdout, done.stdout + done.stderr
    (line,) = [line for line in done.stdout.splitlines() if " failed  " in line]
    assert "seed=13" in line and "SIGKILL" in line
    summaries = [json.loads(file.read_text()) for file in sorted(tmp_path.glob("runs/sweeps/*/*/summary.json"))]
    assert [summary["run/status"] for summary in summaries] == ["failed", "finished", "finished"]
    assert read_sizes(tmp_path) == {32}


@pytest.mark.slow
def test_a_dataset_that_writes_its_file_every_time_is_whole_in_every_job(study, tmp_path):
    dataset = "problem.dataset={_target_:mine.data,rewrites:true}"
    done = command(*SWEEP, *USERS, dataset, "seed=range(6)", "hydra.sweeper.n_jobs=6", "baseline=auto", **study)
    assert done.returncode == 0, done.stdout + done.stderr
    assert read_sizes(tmp_path) == {32}


@pytest.mark.slow
def test_a_test_set_that_the_first_evaluation_prepares_is_whole_in_every_job(study, tmp_path):
    (tmp_path / "lazy.py").write_text(LAZY)
    problem = ["problem=digits_mlp", "problem._target_=lazy.Lazy"]
    done = command(*SWEEP, *problem, "algorithm=all_reduce", "budget.steps=2", "seed=0,1", "tracking=files", **study)
    assert done.returncode == 0, done.stdout + done.stderr
    assert read_sizes(tmp_path) == {32}


@pytest.mark.slow
def test_a_file_that_an_import_opens_for_writing_gets_the_lines_of_all_jobs(study, tmp_path):
    (tmp_path / "logged.py").write_text(LOGGED)
    done = command(*SWEEP, *USERS, "problem.dataset=logged.data", "seed=0,1,2", **study)
    assert done.returncode == 0 and "jobs run in turn" in done.stdout, done.stdout + done.stderr
    assert (tmp_path / "loads.txt").read_text().split() == ["loaded"] * 3


@pytest.mark.slow
def test_jobs_with_different_models_load_unchanged_data_at_once(study, tmp_path):
    (tmp_path / "meeting.py").write_text(MEETING)
    models = ["problem.model={_target_:torch.nn.Linear,in_features:1,out_features:${width}}", "+width=2,3,4"]
    done = command(*SWEEP, *USERS, "problem.dataset=meeting.data", *models, "hydra.sweeper.n_jobs=3", **study)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.slow
def test_the_trials_of_a_tuning_get_whole_data(study, tmp_path):
    dataset = "problem.dataset={_target_:mine.data,name:'rows${seed}.txt'}"
    settings = [*USERS, dataset, "hardware=sim_ethernet", "target.loss=0.3", "budget.epochs=20"]
    done = module("harness.commands.tune", "--jobs=2", "--seeds=2", *settings, **study)
    assert done.returncode == 0, done.stdout + done.stderr
    assert len([*tmp_path.glob("rows*.txt")]) > 1 and read_sizes(tmp_path) == {32}


@pytest.mark.slow
def test_a_datasets_pool_also_ends_in_real_workers_with_checkpoints(study, tmp_path):
    settings = ["hardware=cpu", "checkpoint.every_s=100", "baseline=none"]
    done = command(*USERS, "problem.dataset=mine.data", *settings, **study)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.slow
def test_jobs_download_their_file_once(tmp_path):
    requests = []

    class Slow(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            requests.append(self.path)
            time.sleep(2)
            self.send_response(200)
            self.end_headers()
            self.wfile.write("".join(f"{n // 40}::{n % 40}::{n % 5 + 1}::0\n" for n in range(2000)).encode())

    with http.server.HTTPServer(("127.0.0.1", 0), Slow) as server:
        threading.Thread(target=server.serve_forever).start()
        data = ["problem=movielens", "problem.download=true", f"problem.path=http://127.0.0.1:{server.server_port}/r"]
        settings = [*SWEEP, *data, "hardware=sim_numa2", "hardware.num_workers=2,4", "tracking=files"]
        try:
            done = command(*settings, cwd=tmp_path, XDG_CACHE_HOME=str(tmp_path / "cache"), no_proxy="127.0.0.1")
        finally:
            server.shutdown()
    assert done.returncode == 0, done.stdout + done.stderr
    assert requests == ["/r"]


def read_virtual_results(runs):
    """Return each job's rows and summary without what the host's clock has measured."""
    found = []
    for file in sorted(runs.glob("sweeps/*/*/summary.json")):
        summary = json.loads(file.read_text())
        rows = [json.loads(line) for line in file.with_name("history.jsonl").read_text().splitlines()]
        kept = ("time/run_s", "train/loss", "progress/sample", "speedup/throughput", "comm/bytes_total")
        found.append([{key: each.get(key) for key in kept} for each in (summary, *rows)])
    return found


@pytest.mark.slow
def test_jobs_side_by_side_have_the_results_of_jobs_in_turn_and_run_each_baseline_once(tmp_path):
    swept = ["-m", *SMALL, "algorithm=all_reduce,gossip", "budget.epochs=0.3", "budget.observations=3"]
    for count in (1, 2):
        done = command(*swept, f"hydra.sweeper.n_jobs={count}", runs_dir=tmp_path / str(count))
        assert done.returncode == 0, done.stderr
        assert [line.split()[0] for line in done.stdout.splitlines() if " finished  " in line] == ["0", "1"]
    in_turn, at_once = (read_virtual_results(tmp_path / count) for count in "12")
    assert len(in_turn) == 2 and in_turn[0][0]["speedup/throughput"] > 0 and at_once == in_turn
    assert len([*tmp_path.glob("2/baselines/*")]) == len([*tmp_path.glob("1/baselines/*")])


@pytest.mark.slow
def test_an_interrupt_ends_all_running_jobs_with_their_records_and_the_sweep_resumes(tmp_path):
    (tmp_path / "waiting.py").write_text(STUDY)
    own = ["--config-dir", str(tmp_path), "algorithm=all_reduce", "algorithm._target_=waiting.Waiting"]
    swept = ["-m", *own, *SMALL, "seed=0,1,2", "budget.steps=2", "baseline=none", "hydra.sweeper.n_jobs=2"]
    stopped = command(*swept, runs_dir=tmp_path / "runs")
    (sweep,) = tmp_path.glob("runs/sweeps/*")
    assert stopped.returncode == 130 and "to continue" in stopped.stderr
    assert [each.status for each in journal.read(sweep).values()] == ["interrupted"] * 2
    assert len({each.read_text() for each in tmp_path.glob("began *")}) == 2
    (tmp_path / "interrupted").touch()
    resumed = command("-m", f"resume={sweep}")
    assert resumed.returncode == 0, resumed.stderr
    assert [each.status for each in journal.read(sweep).values()] == ["finished"] * 3


@pytest.mark.parametrize("setting", ["hardware=cpu", "hardware/compute=measured", "checkpoint.every_s=10"])
def test_a_job_that_measures_the_host_or_saves_checkpoints_runs_alone(setting):
    assert not must_run_alone(unchecked("algorithm=all_reduce", *SMALL))
    assert must_run_alone(unchecked("algorithm=all_reduce", *SMALL, setting))


@pytest.mark.parametrize(
    ("change", "script", "chosen"),
    [
        ({}, "run.py", [0, 2, 3]),
        ({}, "my_application.py", []),
        ({"sweeper": {"n_jobs": 1}}, "run.py", []),
        ({"sweeper": {"n_jobs": 9}}, "run.py", [0, 2, 3, 1, 0]),
        ({"sweeper": {"n_jobs": 2}}, "run.py", [0, 2]),
        ({"callbacks": {"mine": {}}}, "run.py", []),
        ({"job": {"chdir": True}}, "run.py", []),
        ({"launcher": {"_target_": "hydra_plugins.JoblibLauncher"}}, "run.py", []),
    ],
)
def test_jobs_take_the_free_cores_unless_the_user_decides(change, script, chosen, monkeypatch):
    monkeypatch.setattr("__main__.__file__", str(ROOT / script), raising=False)
    topology = Topology(tuple(Core((cpu,), 0, 0) for cpu in range(4)))
    monkeypatch.setattr("hardware.real.cores.idle_cores.read_topology", lambda: topology)
    monkeypatch.setattr(cores, "count_usable_cores", lambda: 4)
    monkeypatch.setattr(cores.psutil, "cpu_percent", lambda interval, percpu: [3.0, 100.0, 0.0, 10.0])
    hydra = {"sweeper": {}, "callbacks": {"report": {}}, "launcher": {"_target_": "hydra.BasicLauncher"}}
    hydra["job"] = {"chdir": None}
    config = OmegaConf.merge({"hydra": hydra}, {"hydra": change})
    assert cores.may_run_side_by_side(config) == bool(chosen)
    if chosen:
        assert cores.choose_cores(config, 5) == chosen
