"""The simulated jobs of a sweep run side by side, and leave the records of jobs in turn."""

import json

import pytest
from commands import command
from composed import unchecked
from omegaconf import OmegaConf

from harness.commands.sweeps import journal, side_by_side
from harness.commands.sweeps.plan import JOB_BYTES, Job, _estimate_shared_bytes
from harness.environment.system import is_linux

pytestmark = pytest.mark.skipif(not is_linux(), reason="needs Linux, which can fork a process that has imported torch")
SMALL = ["problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=2"]
STUDY = '''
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
                os.kill(os.getppid(), signal.SIGINT)
            while True:
                worker.clock.now()
        super().train(worker, problem)
'''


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
    assert _estimate_shared_bytes(unchecked("algorithm=all_reduce", *SMALL)) > JOB_BYTES
    assert _estimate_shared_bytes(unchecked("algorithm=all_reduce", *SMALL, setting)) is None


@pytest.mark.parametrize(
    ("change", "free_bytes", "cores"),
    [
        ({}, 100, [0, 2, 3]),
        ({}, 25, [0, 2]),
        ({"sweeper": {"n_jobs": 1}}, 100, []),
        ({"callbacks": {"mine": {}}}, 100, []),
        ({"launcher": {"_target_": "hydra_plugins.JoblibLauncher"}}, 100, []),
    ],
)
def test_jobs_take_the_free_cores_and_memory_unless_the_user_decides(change, free_bytes, cores, monkeypatch):
    monkeypatch.setattr(side_by_side, "allowed_cpus", lambda: {0, 1, 2, 3})
    monkeypatch.setattr(side_by_side, "cpu_quota", lambda: None)
    monkeypatch.setattr(side_by_side, "free_bytes", lambda: free_bytes)
    monkeypatch.setattr(side_by_side.psutil, "cpu_percent", lambda interval, percpu: [3.0, 100.0, 0.0, 10.0])
    hydra = {"sweeper": {}, "callbacks": {"report": {}}, "launcher": {"_target_": "hydra.BasicLauncher"}}
    jobs = [Job(number, [], "", "", "", shared_bytes=10) for number in range(5)]
    assert side_by_side.choose_cores(OmegaConf.merge({"hydra": hydra}, {"hydra": change}), jobs) == cores
