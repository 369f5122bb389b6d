"""No file and no output of a command holds a secret that was typed or written in a YAML file."""

import gzip
import json
import os
from pathlib import Path

import pytest
from commands import command

import twinclock
from harness.records.record import Record
from harness.records.secret_values import hide_arguments, hide_value, reveal_secrets

MODULE = """
import torch

def data(token, address):
    assert token.startswith("made-up-") and address == "https://me:made-up-written@host.invalid/rows"
    inputs = torch.randn(64, 4, generator=torch.Generator().manual_seed(0))
    return torch.utils.data.TensorDataset(inputs, inputs.argmax(1))

def net(api_key):
    assert api_key == "made-up-key"
    return torch.nn.Linear(4, 4)
"""
OPTION = """
defaults: [custom, _self_]
model: {_target_: guarded.net, api_key: made-up-key}
dataset: {_target_: guarded.data, address: "https://me:made-up-written@host.invalid/rows"}
loss: {_target_: torch.nn.CrossEntropyLoss}
"""
TOKEN = "+problem.dataset.token=made-up-typed"
SMALL = ["problem=mine", "algorithm=all_reduce", "algorithm.learning_rate=0.1", "algorithm.batch_size=8"]
SMALL += ["hardware=sim_ethernet", "hardware/compute=fixed", "hardware.num_workers=2", "budget.observations=2"]
RUN = ["--config-dir", "study", *SMALL, "budget.epochs=2"]
SAVING = ["checkpoint.every_epochs=1", "checkpoint.keep=1", "tracking=files", "baseline=none"]


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "study/problem").mkdir(parents=True)
    (tmp_path / "study/guarded.py").write_text(MODULE)
    (tmp_path / "study/problem/mine.yaml").write_text(OPTION)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("harness.environment.hidden._variables", {})
    monkeypatch.setattr("harness.records.secret_values._values", {})
    monkeypatch.syspath_prepend(tmp_path)  # `sys.path` is restored afterwards


def run(*arguments, status=0):
    done = command(*arguments, cwd=Path.cwd())
    assert done.returncode == status, done.stderr
    assert "made-up" not in done.stdout + done.stderr
    return done.stdout + done.stderr


def list_leaks():
    leaks = []
    for path in filter(Path.is_file, Path("runs").rglob("*")):
        content = gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()
        if b"made-up" in content or "made-up" in str(path):
            leaks.append(path)
    return leaks


@pytest.mark.parametrize(
    ("key", "text", "secret"),
    [
        ("storage_options.key", "{}", "MADEUP0123456789MADE"),
        ("url", "https://host.invalid/rows?key={}&page=2", "0123456789abcdef0123456789abcdef"),
        ("key", "{}", "00000000-1111-2222-3333-444444444444"),
        ("header", "Authorization: Bearer {}", "made-up-0123456789"),
        ("header", "X-API-Key: {}", "made-up-key"),
        ("smtp_pass", "{}", "made-up-9"),
        ("dsn", "Server=x;Uid=me;Pwd={};", "made-up"),
        ("dsn", "user=me password='{}'", "made up"),
    ],
)
def test_other_spellings_of_credentials_are_hidden(key, text, secret):
    hidden = hide_value(key, text.format(secret))
    assert secret not in hidden and reveal_secrets(hidden) == text.format(secret)


@pytest.mark.parametrize(
    "setting",
    [
        "readout_token=cls",
        "token=char",
        "auth=none",
        "key=annotations_fine_grained_level_2_label",
        "file_pat=train_1.csv",
    ],
)
def test_a_plain_word_is_no_secret(setting):
    assert hide_arguments([f"+problem.model.{setting}"]) == [f"+problem.model.{setting}"]


@pytest.mark.slow
def test_a_renewed_token_keeps_the_sweep_its_row_and_its_baseline():
    sweep = ["-m", *RUN, "tracking=files", "baseline=auto", "hydra.sweeper.n_jobs=1", "resume=auto"]
    run(*sweep, TOKEN, "seed=0")
    baselines = set(Path("runs/baselines").iterdir())
    run(*RUN, "tracking=files", "baseline=auto", f"{TOKEN}-anew")
    assert set(Path("runs/baselines").iterdir()) == baselines
    run(*sweep, f"{TOKEN}-anew", "seed=0,1")
    assert len([*Path("runs").glob("sweeps/*/*/summary.json")]) == 2
    assert len(twinclock.compare("runs/sweeps").to_dataframe()) == 1 and list_leaks() == []


@pytest.mark.slow
def test_a_repeated_command_finds_its_run_with_a_renewed_token():
    run(*RUN, *SAVING, TOKEN, "resume=auto")
    assert "has finished already" in run(*RUN, *SAVING, f"{TOKEN}-anew", "resume=auto")


def test_a_run_and_its_baseline_record_no_secret():
    run(*RUN, TOKEN, "tracking=wandb", "baseline=auto")
    assert [*Path("runs").glob("baselines/*/manifest.json")] and [*Path("runs").rglob("*.wandb")]
    assert list_leaks() == []


@pytest.mark.slow
def test_a_resume_asks_for_a_typed_secret_and_the_model_needs_none_of_the_data():
    run(*RUN, *SAVING, TOKEN, "hydra.run.dir=runs/run")
    assert "type +problem.dataset.token=SECRET" in run("resume=runs/run", "budget.epochs=3", status=1)
    assert "another value" in run("resume=runs/run", "budget.epochs=3", "+problem.dataset.token=made-up-new")
    assert list_leaks() == []
    before = dict(os.environ)
    assert twinclock.load("runs/run", "study").model.in_features == 4 and os.environ == before


@pytest.mark.slow
def test_a_sweep_records_no_secret_and_is_extended_with_it():
    run("-m", *RUN, *SAVING, TOKEN, "seed=0,1")
    assert "type +problem.dataset.token=SECRET" in run("-m", "resume=last", status=1)
    run("-m", "resume=last", "+problem.dataset.token=made-up-new")
    run("-m", "resume=last", *RUN, *SAVING, TOKEN, "seed=0,1,2")
    assert list_leaks() == [] and len(twinclock.compare("runs").to_dataframe()) == 1
    assert len([*Path("runs").glob("sweeps/*/*/summary.json")]) == 3


@pytest.mark.slow
def test_the_remaining_jobs_of_an_old_sweep_are_not_refused_for_an_unread_setting():
    run("-m", *RUN, *SAVING, TOKEN, "seed=0")
    [file] = Path("runs").glob("sweeps/*/sweep.json")
    content = json.loads(file.read_text())
    del content["release"]
    file.write_text(json.dumps(content))
    Path("study/algorithm").mkdir()
    Path("study/algorithm/all_reduce.yml").touch()
    run("-m", *RUN, *SAVING, TOKEN, "seed=0,1", "runs_dir=new", status=1)
    assert not list(Path("new").rglob("history.jsonl"))  # a new sweep trains none of its jobs
    assert "is not read" in run("-m", "resume=last", *RUN, *SAVING, TOKEN, "seed=0,1")


@pytest.mark.slow
def test_a_stored_run_with_plain_secrets_resumes_and_keeps_its_row():
    run(*RUN, *SAVING, TOKEN, "hydra.run.dir=runs/stored")
    file = Path("runs/stored/manifest.json")
    manifest = json.loads(file.read_text())
    hidden_config = Record(file.parent).manifest()["config"]
    problem = manifest["config"]["problem"]
    problem["model"]["api_key"] = "made-up-key"
    problem["dataset"] |= {"token": "made-up-typed", "address": "https://me:made-up-written@host.invalid/rows"}
    manifest["arguments"] = [TOKEN if "token=" in word else word for word in manifest["arguments"]]
    manifest["versions"]["twinclock"] = "0.22.0"
    file.write_text(json.dumps(manifest))
    assert Record(file.parent).manifest()["config"] == hidden_config
    assert "another value" not in run("resume=runs/stored", "budget.epochs=3")
