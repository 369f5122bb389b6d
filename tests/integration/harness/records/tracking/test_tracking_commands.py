"""What commands give to W&B and to a user's tracker, and where they put it."""

import json
import subprocess
from importlib.util import find_spec

import pytest
from commands import command
from composed import config
from pages import arguments, shown, write_study
from wandb_files import read_offline

from harness.commands.run.agent import from_agent
from harness.records.record import Record

GUIDE = "docs/guides/wandb.md#Add another logger"
STUDY = """
import json
from dataclasses import dataclass

import torch
from twinclock import Tracker

KEPT = {}

def model():
    return torch.nn.Linear(4, 3)

def data():
    return torch.utils.data.TensorDataset(torch.arange(64.0).reshape(16, 4).sin(), torch.arange(16) % 3)

def spread(outputs, targets):
    import wandb
    wandb.log({"outputs": wandb.Histogram(outputs.numpy()), "std": outputs.std()})
    wandb.run.log({"figure": wandb.Html(json.dumps(outputs.std().item()), inject=False)})
    wandb.log({"legend": KEPT.setdefault("legend", [wandb.Html("the same object each time")])})
    return outputs.std()

@dataclass
class Calls(Tracker):
    fails: bool
    hint = "read calls.jsonl"

    def begin(self, name, folder, config):
        self.file = (folder / "calls.jsonl").open("a", buffering=1)
        print(json.dumps([name, config["seed"]]), file=self.file)

    def log(self, rows):
        if self.fails:
            raise OSError("the server is down")
        for row in rows:
            print(row["train/loss"], file=self.file)

    def finish(self, summary, exit_code, tags=()):
        print(json.dumps([summary["run/status"], exit_code]), file=self.file)
        self.file.close()
"""
SMALL = ["algorithm=all_reduce", "algorithm.batch_size=4", "algorithm.learning_rate=0.1", "hardware.num_workers=2"]
SMALL += ["budget.epochs=1", "budget.observations=2", "--config-dir=study", "problem=custom"]
SMALL += ["problem.model=own.model", "problem.dataset=own.data", "problem.loss=torch.nn.CrossEntropyLoss"]
SIMULATED = [*SMALL, "hardware=sim_ethernet", "hardware/compute=fixed"]
METRIC = "+problem.metrics.spread=own.spread"


@pytest.fixture
def project(tmp_path):
    (tmp_path / "study/tracking").mkdir(parents=True)
    (tmp_path / "study/own.py").write_text(STUDY)
    (tmp_path / "study/tracking/calls.yaml").write_text("_target_: own.Calls\nfails: false\n")
    return tmp_path


def run(project, *given, **environment):
    done = command(*given, cwd=project, **environment)
    assert done.returncode == 0, done.stderr
    return done


def git(folder, *words):
    identity = ["-c", "user.name=someone", "-c", "user.email=someone@example.invalid", "-c", "commit.gpgsign=false"]
    return subprocess.run(["git", *identity, *words], cwd=folder, check=True, capture_output=True, text=True).stdout


@pytest.mark.parametrize(
    "where", [SIMULATED, pytest.param([*SMALL, "hardware=cpu", "evaluate_on=workers"], marks=pytest.mark.slow)]
)
def test_what_a_metric_logs_is_in_the_row_of_its_evaluation(project, where):
    run(project, *where, METRIC, "hydra.run.dir=runs/one")
    logged = read_offline(project / "runs", Record(project / "runs/one").manifest()["id"])
    assert len(logged.rows) == 3 == len({row["std"] for row in logged.rows})
    for row in (*logged.rows, logged.summary):
        assert row["std"] == row["train/spread"] == logged.read_file(row["figure"])
        assert sum(row["outputs"]["values"]) == 16 * 3


@pytest.mark.slow
@pytest.mark.parametrize("tracking", ["files", "none"])
def test_a_metric_that_logs_is_harmless_without_wandb(project, tracking):
    run(project, *SIMULATED, METRIC, f"tracking={tracking}", "baseline=none")
    assert not [*project.rglob("wandb")] and bool([*project.rglob("logged")]) == (tracking == "files")


def test_runs_in_their_own_folders_share_one_runs_dir_and_have_the_projects_commit(project):
    git(project, "init")
    git(project, "commit", "--allow-empty", "-m", "Begin")
    git(project, "remote", "add", "origin", "https://someone:secret@example.invalid/study.git")
    run(project, *SIMULATED, "-m", "hardware.num_workers=2,4", "hydra.job.chdir=true", WANDB_DIR="far")
    assert [*project.rglob("index.jsonl")] == [project / "runs/index.jsonl"]
    assert [*project.rglob("baselines")] == [project / "runs/baselines"]
    assert [*project.rglob("wandb")] == [project / "far/wandb"] and any(project.glob("far/wandb/dashboard-*.json"))
    jobs = [Record(each.parent) for each in project.glob("runs/sweeps/*/*/manifest.json")]
    assert len(jobs) == 2 and len({each.summary()["speedup/baseline_id"] for each in jobs}) == 1
    log = (jobs[0].directory / "log.txt").read_text()
    printed = [log.partition(f" {words} ")[2].split()[0].rstrip(";") for words in ("files", "leet", "sync")]
    assert all((project / each).is_dir() and each != "." for each in printed)
    logged = read_offline(project / "far", jobs[0].manifest()["id"])
    assert logged.config["option"] == {"algorithm": "all_reduce", "hardware": "sim_ethernet", "problem": "custom"}
    assert logged.run.git.commit == git(project, "rev-parse", "HEAD").strip()
    assert logged.run.git.remote_url == "https://example.invalid/study.git"


@pytest.mark.slow
def test_a_run_that_worked_in_its_own_folder_is_resumed_in_the_same_runs_dir(project):
    saves = ["checkpoint.every_epochs=0.5", "checkpoint.keep=1", "baseline=none", METRIC]
    run(project, *SIMULATED, *saves, "hydra.job.chdir=true")
    (manifest,) = project.glob("runs/*/*/manifest.json")
    run(project, f"resume={manifest.parent}", "budget.epochs=2")
    assert [*project.rglob("index.jsonl")] == [project / "runs/index.jsonl"]
    logged = read_offline(project / "runs")
    assert logged.rows[-1]["progress/epoch"] == 2
    assert all(logged.read_file(row["figure"]) == row["train/spread"] for row in logged.rows)


@pytest.mark.parametrize("fails", [False, True])
def test_a_users_tracker_gets_the_run_and_cannot_fail_it(project, fails):
    done = run(project, *SIMULATED, "tracking=calls", f"tracking.fails={fails}", "baseline=none")
    (file,) = project.rglob("calls.jsonl")
    record = Record(file.parent)
    losses = [] if fails else [row["train/loss"] for row in record.rows()]
    calls = [*map(json.loads, file.read_text().splitlines())]
    assert calls == [[record.manifest()["name"], 0], *losses, ["finished", 0]]
    assert done.stderr.count("Calls.log fails") == fails
    assert "read calls.jsonl" in done.stdout and "W&B" not in done.stdout


@pytest.mark.slow
@pytest.mark.skipif(find_spec("tensorboard") is None, reason="needs tensorboard: pip install tensorboard")
def test_the_guides_tracker_writes_what_tensorboard_reads(tmp_path):
    from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

    write_study(GUIDE, tmp_path)
    (line,) = shown(GUIDE)
    done = run(tmp_path, *arguments(line, tmp_path), "budget.epochs=1", "baseline=none")
    assert "tensorboard --logdir runs" in done.stdout
    (file,) = tmp_path.glob("runs/*/*/events.out.tfevents.*")
    read = EventAccumulator(str(file)).Reload().Scalars("train/loss")
    rows = Record(file.parent).rows()
    assert [each.step for each in read] == [row["progress/sample"] for row in rows]
    assert [each.value for each in read] == pytest.approx([row["train/loss"] for row in rows], rel=1e-6)  # float32


def test_an_agents_nested_parameters_become_settings(monkeypatch):
    monkeypatch.setenv("WANDB_SWEEP_ID", "sweep")
    monkeypatch.setenv("WANDB_MODE", "offline")
    given = {
        "algorithm": {"optimizer": "adam", "learning_rate": 1e-05, "max_grad_norm": None},
        "budget": {"epochs": 0.5, "until_target": True},
        "faults": {"times_s": [1, 2.5]},
        "weights": {"load": "it's here, a=b"},
    }
    words = ["algorithm=ddp", "problem=digits_mlp", *(f"--{key}={value}" for key, value in given.items())]
    composed = config(*from_agent(words))
    assert "Adam" in composed.algorithm.optimizer._target_ and composed.budget.observations > 1
    del given["algorithm"]["optimizer"]
    assert {group: {key: composed[group][key] for key in given[group]} for group in given} == given


@pytest.mark.slow
def test_what_a_metric_logs_at_a_probe_on_the_workers_is_discarded(project):
    target = ["target.loss=0.001", "budget.epochs=8", "baseline=none", "tracking=files", "evaluate_on=workers"]
    run(project, *SMALL, "hardware=cpu", METRIC, *target, "hydra.run.dir=runs/one")
    record = Record(project / "runs/one")
    evaluated = {row["progress/sample"] for row in record.rows()}
    assert {row["progress/sample"] for row in record.probes()} - evaluated
    assert {int(file.stem) for file in (project / "runs/one/logged").glob("*.json")} == evaluated
