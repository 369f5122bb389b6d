"""An edit of data that the user's code reads changes a resumed run. A touch, a copy, a log or a cache does not."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from commands import ROOT, command

import twinclock
from harness.records.record import Record
from harness.records.users_data import select_data_files

CODE = """
import os, signal, time
from pathlib import Path
import numpy as np
import torch

def rows(path, log):
    torch.save(time.time(), "cache.pt")  # native code writes this file
    torch.load("cache.pt")
    Path(log).read_text()
    table = torch.tensor(np.loadtxt(path, delimiter=","), dtype=torch.float32)
    return torch.utils.data.TensorDataset(table[:, :1], table[:, 1:])

class Loss(torch.nn.MSELoss):
    def forward(self, outputs, labels):
        if os.path.exists("run/dependencies.json.gz"):
            with open("train.log", "a") as log:
                log.write("step")
        if "KILL" in os.environ and os.path.exists("run/dependencies.json.gz"):
            time.sleep(0.2)  # rows are written every 2 s
            history = Path("run/history.jsonl")
            if os.path.exists("run/checkpoints/latest.json") and history.exists() and history.stat().st_size:
                os.kill(os.getpid(), signal.SIGKILL)
        return super().forward(outputs, labels)
"""
OPTION = """
defaults: [custom, _self_]
model: {_target_: torch.nn.Linear, in_features: 1, out_features: 1}
dataset: {_target_: logged_rows.rows, path: rows.csv, log: train.log}
loss: {_target_: logged_rows.Loss}
"""
LIBRARY = """
import numpy as np
import torch

def rows():
    table = torch.tensor(np.loadtxt(__file__.replace(".py", ".csv"), delimiter=","), dtype=torch.float32)
    return torch.utils.data.TensorDataset(table[:, :1], table[:, 1:])
"""
OPTION_OF_LIBRARY = """
defaults: [custom, _self_]
model: {_target_: torch.nn.Linear, in_features: 1, out_features: 1}
dataset: {_target_: samples.rows}
loss: {_target_: torch.nn.MSELoss}
"""
RUN = ["--config-dir", "study", "problem=own", "algorithm=all_reduce", "algorithm.learning_rate=0.01", "tracking=files"]
RUN += ["algorithm.batch_size=4", "hardware=sim_ethernet", "hardware.num_workers=2", "budget.observations=2"]
SAVING = ["checkpoint.every_epochs=1", "checkpoint.keep=3", "hydra.run.dir=run"]


def write_rows(label):
    Path("rows.csv").write_text(f"1,{label}\n2,{label}\n" * 8)


def run(*arguments):
    done = command(*arguments, cwd=Path.cwd())
    assert done.returncode == 0, done.stderr
    return " ".join(done.stdout.split())


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    folder = tmp_path / "project"
    (folder / "study/problem").mkdir(parents=True)
    monkeypatch.chdir(folder)
    Path("study/logged_rows.py").write_text(CODE)
    Path("study/problem/own.yaml").write_text(OPTION)
    Path("train.log").touch()
    write_rows(1)
    return folder


def test_a_resume_after_an_edit_of_the_data_marks_the_run_as_changed():
    run(*RUN, *SAVING, "budget.epochs=2", "baseline=none")
    write_rows(2)
    assert "rows.csv was edited" in run("resume=run", "budget.epochs=3")
    assert Record(Path("run")).manifest()["changes"] == ["at epoch 2, an edit of rows.csv"]


@pytest.mark.slow
def test_a_run_keeps_its_speedup_until_an_edit_and_is_then_no_seed_of_the_new_data(project, monkeypatch):
    run(*RUN, *SAVING, "budget.epochs=2")
    write_rows(1)
    run("resume=run", "budget.epochs=3")
    monkeypatch.chdir(shutil.copytree(project, project.with_name("copy")))
    run("resume=run", "budget.epochs=4")
    assert "speedup/throughput" in Record(Path("run")).summary()
    write_rows(2)
    run("resume=run", "budget.epochs=5")
    assert "speedup/throughput" not in Record(Path("run")).summary()
    run(*RUN, *SAVING[:2], "budget.epochs=5", "seed=1", "baseline=none", "hydra.run.dir=later")
    assert twinclock.compare("run", "later").to_dataframe()["simulated_runs"].tolist() == [1, 1]


@pytest.mark.slow
def test_the_log_of_a_killed_run_is_no_edit(monkeypatch):
    with monkeypatch.context() as patched:
        patched.setenv("KILL", "1")
        killed = command(*RUN, *SAVING, "budget.epochs=20", "budget.observations=20", "baseline=none", cwd=Path.cwd())
    assert killed.returncode != 0
    write_rows(2)
    run("resume=run")
    (change,) = Record(Path("run")).manifest()["changes"]
    assert change.endswith("an edit of rows.csv")


def test_code_and_hidden_files_are_no_data_unless_a_setting_names_the_hidden_one(project, monkeypatch):
    monkeypatch.setattr("harness.data_files.reads._began_s", float("inf"))
    Path(".netrc").touch()
    rows, hidden, code = (str(project / name) for name in ("rows.csv", ".netrc", "study/logged_rows.py"))
    assert select_data_files([], [rows, hidden, code]) == {rows}
    assert select_data_files([hidden], []) == {hidden}


@pytest.mark.slow
def test_an_installed_data_file_is_another_version_after_an_edit_but_not_after_an_installation(project):
    library = project.with_name("site-packages")
    library.mkdir()
    (library / "samples.py").write_text(LIBRARY)
    installed = Path("rows.csv").rename(library / "samples.csv")
    Path("study/problem/own.yaml").write_text(OPTION_OF_LIBRARY)

    def run_seed(seed):  # in a new interpreter, which takes the folder for one of libraries
        words = [sys.executable, ROOT / "run.py", *RUN, "budget.epochs=1", "baseline=none", f"seed={seed}"]
        subprocess.run([*words, f"hydra.run.dir=seed{seed}"], env=os.environ | {"PYTHONPATH": str(library)}, check=True)

    run_seed(0)
    project.with_name("linked.csv").hardlink_to(installed)  # as uv does for another environment
    run_seed(1)
    installed.write_text(installed.read_text().replace(",1", ",2"))
    run_seed(2)
    assert sorted(twinclock.compare("seed0", "seed1", "seed2").to_dataframe()["simulated_runs"]) == [1, 2]
