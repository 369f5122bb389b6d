"""A baseline is reused only while the user's code and data are unchanged, wherever they lie."""

import json
import re

import pytest
from commands import command
from composed import setup

from harness.data_files.stamps import UNKNOWN, tree_stamp
from harness.records.dependencies import Dependencies
from harness.records.record import Record

CODE = """
import multiprocessing, os, sys
from pathlib import Path
import torch
from parts.scale import SCALE

def far(name):  # no literal and no attribute has this path
    return Path(__file__).parents[1] / "RAF".lower()[::-1] / name

class Samples:
    def __init__(self, folder):
        self.held = far("held.bin")
        self.x = torch.from_file(str(Path(__file__).parent / f"native_{0}.bin"), size=1)
        self.names = os.listdir(far("listed")), os.environ.get("STUDY_NOISE")
    def __len__(self):
        return 16
    def __getitem__(self, index):
        if multiprocessing.parent_process():  # only workers come here
            sys.path.append(str(far("")))
            import late
            far("opened.txt").read_text()
        return torch.tensor([SCALE * (index % 2 - 0.5)]), index % 2
"""
YAML = """
defaults: [custom, _self_]
minibatch_learning_rate: 0.1
model: {_target_: torch.nn.Linear, in_features: 1, out_features: 2}
dataset: {_target_: own_samples.Samples, folder: '%s'}
loss: torch.nn.CrossEntropyLoss
minibatch_size: 2
"""
CODE_FILES = ["study/own_samples.py", "study/parts/scale.py", "far/late.py"]
DATA_FILES = ["study/native_0.bin", "far/held.bin", "far/opened.txt", "far/listed/a", "named/deep/b"]


@pytest.fixture
def run(tmp_path):
    texts = dict.fromkeys(CODE_FILES + DATA_FILES, "SCALE = 4.0\n")
    for name, text in (texts | {CODE_FILES[0]: CODE, "study/problem/own.yaml": YAML % (tmp_path / "named")}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    usual = "--config-dir", str(tmp_path / "study"), "problem=own", "tracking=files", "budget.observations=8"
    return lambda *settings: command(*usual, "budget.epochs=2", *settings, runs_dir=tmp_path / "runs")


def test_every_way_to_read_a_file_makes_it_a_dependency(run, tmp_path, monkeypatch):
    outcome = run("algorithm=sgd", "hardware=cpu", "hardware.num_workers=1", "baseline=none")
    assert outcome.returncode == 0, outcome.stderr
    (record,) = (Record(file.parent) for file in tmp_path.glob("runs/*/*/summary.json"))
    now = Dependencies([setup("problem=least_squares", "hardware=sim_numa2").problem], tmp_path / "runs")
    (tmp_path / "study/notes.txt").write_text("nothing reads this")
    assert now.changed(record) == []
    for count, name in enumerate(CODE_FILES + DATA_FILES, start=1):
        (tmp_path / name).write_text("SCALE = 8.0\n")
        assert len(now.changed(record)) == count, name
    monkeypatch.setenv("STUDY_NOISE", "1")
    assert "STUDY_NOISE" in now.changed(record)


def test_a_baseline_is_reused_until_code_changes_and_a_missed_target_has_a_fix(run, tmp_path):
    def summary(*settings):
        outcome = run(*fast, *settings)
        assert outcome.returncode == 0, outcome.stderr
        return json.loads(max(tmp_path.glob("runs/2*/*/summary.json")).read_text()), outcome.stdout

    fast = (
        "algorithm=local_sgd",
        "algorithm.period=1",
        "algorithm.outer_learning_rate=20",
        "hardware=sim_ethernet",
        "hardware.num_workers=2",
    )
    first, printed = summary("target.loss=0.03")
    assert "the baseline missed the target" in printed
    again, _ = summary(re.search(r"target\.loss=[\d.]+", first["speedup/advice"])[0])
    assert "speedup/time_to_target" in again
    assert summary("target.loss=0.03")[0]["speedup/baseline_id"] == first["speedup/baseline_id"]
    (tmp_path / "study/parts/scale.py").write_text("SCALE = 4.00\n")
    assert summary("target.loss=0.03")[0]["speedup/baseline_id"] != first["speedup/baseline_id"]
    assert "scale.py changed: run it again" in run(*fast, f"baseline={first['speedup/baseline_id']}").stderr


def test_a_file_that_changes_during_a_run_counts_as_changed_afterwards(tmp_path):
    file, record = tmp_path / "rows.svm", Record(tmp_path)
    file.write_text("1 1:1\n-1 2:1\n" * 10)
    problem = setup("problem=svm", f"problem.path={file}", "hardware=sim_numa2").problem
    before = Dependencies([problem], tmp_path / "runs")
    file.write_text("1 1:1\n-1 2:1\n" * 11)
    before.write(record)
    assert Dependencies([problem], tmp_path / "runs").changed(record) == [str(file)]


def test_symlink_cycles_are_handled_and_too_many_files_make_the_dependencies_uncertain(tmp_path, monkeypatch):
    (tmp_path / "again").symlink_to(tmp_path)
    (tmp_path / "file").touch()
    assert tree_stamp(str(tmp_path), "runs") != UNKNOWN
    monkeypatch.setattr("harness.data_files.stamps.MOST_FILES", 1)
    assert tree_stamp(str(tmp_path), "runs") == UNKNOWN
