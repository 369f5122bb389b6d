"""Tunings and tuned baselines of a user's model that has neither a target nor a good learning rate."""

import json
import re
import shlex
import shutil
from pathlib import Path

import pytest
import torch
from commands import command, module
from patience import PATIENCE_S

import twinclock

MODULE = """
import torch

def rows(part=0):
    generator = torch.Generator().manual_seed(part)
    inputs = torch.randn(512, 4, generator=generator)
    targets = 10 * inputs.sum(1, keepdim=True) + torch.randn(512, 1, generator=generator)
    return torch.utils.data.TensorDataset(inputs, targets)

def log_error(outputs, targets):
    error = float((outputs - targets).abs().mean())
    with open("errors.log", "a") as log:
        print(error, file=log)
    return error
"""
PROBLEM = """
defaults: [custom, _self_]
model: {_target_: torch.nn.Linear, in_features: 4, out_features: 1}
dataset: {_target_: steep_rows.rows}
loss: {_target_: torch.nn.MSELoss}
minibatch_size: 8
minibatch_learning_rate: 0.001
"""
MACHINE = ("hardware=sim_ethernet", "hardware/compute=fixed", "tracking=files")
STUDY = ("--config-dir=study", "problem=steep", *MACHINE)
RUN = (*STUDY, "algorithm=all_reduce", "hardware.num_workers=2", "baseline=tuned")
DATA_OF_SEED = "+problem.dataset.part=${seed}"
# The initial loss is about 400. The noise of labels and batches keeps the loss between 1 and 2 after a few steps.
LEVEL = pytest.approx(1.8, abs=0.7)  # the rule gives 1.2 for a loss just below 1, and 2.5 for one of 2

pytestmark = pytest.mark.slow


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "study" / "problem").mkdir(parents=True)
    (tmp_path / "study" / "steep_rows.py").write_text(MODULE)
    (tmp_path / "study" / "problem" / "steep.yaml").write_text(PROBLEM)
    return tmp_path


def tune(folder, *arguments):
    done = module(
        "harness.commands.tune", *arguments, "--jobs=1", "--json=out.json", cwd=folder, timeout_s=20 * PATIENCE_S
    )
    assert done.returncode == 0, done
    return done.stdout, json.loads((folder / "out.json").read_text())


def run(folder, *arguments):
    done = command(*arguments, cwd=folder, timeout_s=10 * PATIENCE_S)
    assert done.returncode == 0, done
    return done.stdout


def read_summary(folder):
    return json.loads(Path(folder, "summary.json").read_text())


def read_level(printed):
    (level,) = set(re.findall(r"target\.loss=(\S+) lies at least 90% of the way", printed))
    return float(level)


def test_a_tuning_takes_a_target_that_its_report_its_commands_and_its_resume_keep(folder):
    swept = "algorithm=all_reduce", "hardware.num_workers=2,32", "algorithm.batch_size=8", "budget.epochs=0.25"
    printed, entries = tune(folder, *STUDY, *swept, "--seeds=1")
    level = read_level(printed)
    assert level == LEVEL
    assert [entry["target"] for entry in entries] == 2 * [f"train/loss <= {level:g}"]
    assert max(entry["epochs_to_target"] for entry in entries) > 0.25  # the typed budget ends no trial
    (tuning,) = folder.glob("runs/tunings/*")
    assert f"target.loss={level} lies" in (tuning / "report.html").read_text()
    assert set(twinclock.compare(tuning).to_dataframe()["target"]) == {entries[0]["target"]}

    again = run(folder, *shlex.split(entries[0]["command"])[2:], "hydra.run.dir=again")
    assert "the answer will take" not in again and "no target was set" not in again
    first = read_summary(entries[0]["runs"][0])
    for key in ("target/value", "speedup/time_to_target"):
        assert read_summary(folder / "again")[key] == pytest.approx(first[key], rel=1e-3)  # threads round differently

    trials = (tuning / "trials.jsonl").read_text()
    assert tune(folder, "resume=last")[1] == entries
    assert (tuning / "trials.jsonl").read_text() == trials


def test_a_recipe_keeps_the_target_that_it_has_taken(folder):
    printed, _ = tune(folder, "--recipe", *STUDY, "budget.epochs=2", "--seeds=2")
    (usage,) = re.findall(r"use it +twinclock run (.*)", printed)
    run(folder, *shlex.split(usage), "hardware.num_workers=2", "hydra.run.dir=used")
    summary = read_summary(folder / "used")
    assert summary["target/value"] == read_level(printed) == LEVEL and summary["target/reached"]


def test_a_run_with_a_tuned_baseline_resumes_with_its_target_under_a_longer_budget(folder):
    checkpoints = "checkpoint.every_epochs=1", "checkpoint.keep=1"
    slow = "algorithm.learning_rate=0.02", "budget.epochs=1"
    level = read_level(run(folder, *RUN, *checkpoints, *slow, "hydra.run.dir=out"))
    assert read_summary(folder / "out")["target/value"] == level == LEVEL
    (folder / "runs" / "index.jsonl").unlink()
    assert "within 0.5 epochs" in run(folder, "resume=out", "budget.epochs=6")
    summary = read_summary(folder / "out")
    assert summary["target/value"] == level and summary["speedup/time_to_target"] < 1


def test_the_jobs_of_a_sweep_share_one_target_although_a_metric_appends_to_a_file(folder):
    jobs = "budget.epochs=0.1,2", "seed=0,1", "hydra.sweep.dir=out", "hydra.sweeper.n_jobs=1"
    run(folder, "-m", *RUN, *jobs, "+problem.metrics.error={_target_:steep_rows.log_error,_partial_:true}")
    levels = [read_summary(path.parent)["target/value"] for path in folder.glob("out/*/summary.json")]
    assert len(levels) == 4 and len(set(levels)) == 1
    assert len(list(folder.glob("out/searched/*/target.json"))) == 1  # so the seeds need not begin with the same budget


@pytest.mark.slow
def test_a_damaged_file_of_a_sweeps_target_is_named_and_can_be_deleted(folder):
    jobs = "-m", *RUN, "hydra.sweep.dir=out", "hydra.sweeper.n_jobs=1"
    run(folder, *jobs)
    (file,) = folder.glob("out/searched/*/target.json")
    file.write_text("")
    more = "hardware.num_workers=2,4", "resume=out"
    done = command(*jobs, *more, cwd=folder)
    assert done.returncode == 1 and file.name in done.stdout.replace("\n", "") and "Traceback" not in done.stderr
    file.unlink()
    run(folder, *jobs, *more)
    assert [read_summary(path.parent)["target/value"] for path in folder.glob("out/*/summary.json")] == [LEVEL] * 2


def test_a_tuning_averages_its_seeds_although_their_data_follow_the_seed(folder):
    settings = "algorithm=all_reduce", "hardware.num_workers=2", DATA_OF_SEED, "target.loss=5"
    printed, (entry,) = tune(folder, *STUDY, *settings, "--seeds=3")
    (row,) = re.findall(r"^\d all_reduce .*", printed, re.M)
    assert f" {entry['speedup']:.2f} = " in row


def test_a_tuning_keeps_apart_the_values_of_a_seed_that_it_sweeps(folder):
    graphs = "algorithm/mixing=random_regular", "algorithm.mixing.degree=2", "algorithm.mixing.seed=0,1"
    settings = "algorithm=gossip", "hardware.num_workers=4", *graphs, "target.loss=5"
    printed, _ = tune(folder, *STUDY, *settings, "--seeds=2")
    assert re.search(r"^conclusion .*gossip\(seed=[01]\)", printed, re.M)


def test_a_new_sweep_in_the_place_of_a_deleted_one_takes_its_own_target(folder):
    sweep = "-m", *RUN, "budget.epochs=1", "hydra.sweep.dir=out"
    assert read_level(run(folder, *sweep)) == LEVEL
    shutil.rmtree(folder / "out")
    (folder / "study" / "steep_rows.py").write_text(MODULE.replace("inputs, targets)", "inputs, targets / 10)"))
    assert read_level(run(folder, *sweep)) < 0.1


def test_a_tuning_from_python_takes_its_target_on_the_typed_metric(tmp_path):
    inputs = torch.randn(256, 4, generator=torch.Generator().manual_seed(0))
    labels = inputs.sum(1, keepdim=True)
    training = torch.utils.data.TensorDataset(inputs, labels)
    shifted = torch.utils.data.TensorDataset(inputs, labels + 1)  # a perfect model has a loss of 1 on these
    settings = "algorithm=all_reduce", "hardware.num_workers=2", "target.metric=eval/loss", f"runs_dir={tmp_path}"
    objects = {"model": torch.nn.Linear(4, 1), "dataset": training, "test_dataset": shifted}
    (entry,) = twinclock.tune(*MACHINE, *settings, **objects, seeds=1, jobs=1, quiet=True)
    metric, level = entry["target"].split(" <= ")
    assert metric == "eval/loss" and 0.5 < float(level) < 1.5 and entry["seeds_reached"] == 1
    assert f"target.value={level}" in entry["command"]


def test_the_conclusions_of_a_tuning_over_two_targets_name_them(folder):
    text, _ = tune(folder, *STUDY, "algorithm=all_reduce", "hardware.num_workers=2", "target.loss=5,10", "--seeds=2")
    assert "steep until train/loss <= 5: " in text and "steep until train/loss <= 10: " in text


def test_the_trials_of_a_process_do_not_each_load_the_data(folder):
    logging = MODULE.replace("def rows(part=0):\n", "def rows(part=0):\n    print(file=open('loads.log', 'a'))\n")
    (folder / "study" / "steep_rows.py").write_text(logging)
    tune(folder, *STUDY, "algorithm=all_reduce", "hardware.num_workers=2", "target.loss=2.25", "--seeds=2")
    [journal] = folder.glob("runs/tunings/*/trials.jsonl")
    num_trials = len(journal.read_text().splitlines())
    assert len((folder / "loads.log").read_text().splitlines()) < num_trials / 2
