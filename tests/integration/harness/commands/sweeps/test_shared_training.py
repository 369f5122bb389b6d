"""Jobs of a sweep that differ only in their timing share one training."""

import json
import os
import subprocess
import sys

import pytest
from commands import ROOT, command
from patience import PATIENCE_S
from taped_runs import read_results
from timed_algorithms import write_option

from harness.commands.sweeps import journal
from harness.commands.sweeps.shared_training import Training, suggest_setting
from harness.compare.reading.runs import read_runs
from harness.compare.verdict.durations import read_durations_s

SMALL = ["problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=2", "budget.steps=6"]
SMALL += ["budget.observations=2", "baseline=none", "tracking=files", "hydra.sweeper.n_jobs=1"]
LATENCY = "hardware.network.latency_s"


def run_in_new_python(*arguments, cwd, **variables):
    """Run a command without the tests' cache of YAML files, whose reads would count as those of a user's code."""
    words = [sys.executable, ROOT / "run.py", *arguments]
    environment = os.environ | variables
    return subprocess.run(
        words, cwd=cwd, env=environment, capture_output=True, text=True, timeout=PATIENCE_S, check=False
    )


def run_sweep(directory, *overrides, name="sweep", status=0):
    """Run a sweep, and return for each of its jobs the number of the job that has trained for it, or None."""
    resumes = (directory / name).exists()
    place = f"resume={name}" if resumes else f"hydra.sweep.dir={name}"
    run = run_in_new_python if resumes else command
    done = run("-m", *SMALL, *overrides, place, cwd=directory, PYTHONPATH=str(ROOT / "tests/support"))
    assert done.returncode == status, done.stdout + done.stderr
    assert not [*(directory / name).glob(".tapes*")]
    trainers = []
    for _, ended in sorted(journal.read(directory / name).items()):
        manifest = json.loads((directory / name / ended.folder / "manifest.json").read_text())
        trainers.append(manifest.get("facts", {}).get("trained_by", {}).get("job"))
        assert (trainers[-1] is not None) == ended.result.endswith(f"(trained by job {trainers[-1]})")
    return trainers


def read_jobs(sweep):
    return [read_results(folder) for folder in sorted(sweep.glob("[0-9]*"))]


def test_only_jobs_with_the_same_seed_share_a_training(tmp_path):
    assert run_sweep(tmp_path, "algorithm=gossip", f"{LATENCY}=0,0.01", "seed=0,1") == [None, None, 0, 1]
    played, _ = read_runs([*tmp_path.glob("sweep/2-*")])  # to repeat this job alone takes as long as its training
    assert [*read_durations_s(played).values()] == [journal.read(tmp_path / "sweep")[0].took_s]


@pytest.mark.slow
@pytest.mark.linux
def test_jobs_side_by_side_have_the_records_of_true_runs(tmp_path):
    swept = ["algorithm=gossip", f"{LATENCY}=0,0.01", "hardware.stragglers={0:1.0},{0:3.0}", "baseline=auto"]
    swept.append("tracking=wandb")
    trainers = run_sweep(tmp_path, *swept, "hydra.sweeper.n_jobs=2")
    assert {*trainers[2:]} <= {0, 1}
    assert len([*tmp_path.glob("runs/wandb/offline-run-*")]) >= 4
    assert run_sweep(tmp_path, *swept, "hydra.sweeper.train_once=false", name="trained") == [None] * 4
    assert read_jobs(tmp_path / "sweep") == read_jobs(tmp_path / "trained")


@pytest.mark.slow
def test_a_users_code_is_played_only_on_request(tmp_path):
    swept = [*write_option(tmp_path), f"{LATENCY}=0,0.01"]
    assert run_sweep(tmp_path, *swept, name="trained") == [None, None]
    assert run_sweep(tmp_path, *swept, "hydra.sweeper.train_once=true") == [None, 0]
    assert read_jobs(tmp_path / "sweep") == read_jobs(tmp_path / "trained")


@pytest.mark.slow
def test_an_interrupted_sweep_resumes_and_extends_with_new_tapes(tmp_path):
    chosen = [*write_option(tmp_path), "algorithm.way=interrupt", "hydra.sweeper.train_once=true", "seed=0,1"]
    assert run_sweep(tmp_path, *chosen, f"{LATENCY}=0,0.01", status=130) == [None, 0, None]
    (tmp_path / "sweep/.tapes-of-a-killed-command").mkdir()
    assert run_sweep(tmp_path, *chosen, f"{LATENCY}=0,0.01") == [None, 0, None, 2]
    assert run_sweep(tmp_path, *chosen, f"{LATENCY}=0,0.01,0.02,0.03")[4:] == [None, 4, None, 6]


@pytest.mark.slow
def test_a_job_that_fails_or_diverges_leaves_no_tape(tmp_path):
    swept = ["algorithm=all_reduce", "algorithm.learning_rate=0.1,1e30", f"{LATENCY}=1e4,0,0.01,2e4"]
    assert run_sweep(tmp_path, *swept, status=1) == [None, None, 1, None, None, None, None, None]
    jobs = journal.read(tmp_path / "sweep")
    assert "timed out" in jobs[0].result
    assert "timed out" in jobs[3].result
    assert "lower algorithm.learning_rate" in jobs[6].result


def test_a_wrong_value_is_refused(tmp_path):
    done = command("-m", *SMALL, "algorithm=gossip", "hydra.sweeper.train_once=always", cwd=tmp_path)
    assert done.returncode == 1
    assert "hydra.sweeper.train_once must be auto, true or false, got 'always'" in done.stderr


@pytest.mark.parametrize(
    ("has_user_code", "took_s", "num_cores", "is_named"),
    [(True, 90, 1, True), (True, 20, 1, False), (True, 90, 3, False), (False, 90, 1, False)],
)
def test_the_setting_is_named_if_it_would_have_saved_minutes(tmp_path, has_user_code, took_s, num_cores, is_named):
    for number in range(3):
        journal.add(tmp_path, journal.EndedJob(number, "", ".", "finished", took_s, ""))
    note = suggest_setting(tmp_path, dict.fromkeys(range(3), Training("key", has_user_code)), num_cores)
    assert ("3 minutes: with hydra.sweeper.train_once=true" in note) == is_named
