"""A sweep at the user's rate ends with its own command as a tuning, and with no other advice on the rate."""

import shlex

import pytest
from commands import command
from composed import setup

from harness.commands.tune.arguments import parsed
from harness.commands.tune.cases import rows_of
from harness.runner.advice.tune_command import summarize_tuning
from harness.terminal.speedup import FAIR

MODEL = """
import torch

def data():
    x = torch.randn(1024, 16, generator=torch.Generator().manual_seed(0))
    return torch.utils.data.TensorDataset(x, x[:, :8].argmax(1))
"""
PROBLEM = """
defaults: [custom, _self_]
model: {_target_: torch.nn.Linear, in_features: 16, out_features: 8}
dataset: {_target_: largest_feature.data}
loss: {_target_: torch.nn.CrossEntropyLoss}
minibatch_learning_rate: 0.1
"""
SIMULATED = ["hardware=sim_ethernet", "hardware/compute=fixed"]


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize(("target", "budget"), [([], ["budget.epochs=3"]), (["target.loss=0.3"], [])])
def test_the_last_advice_of_a_sweep_tunes_all_its_rows(tmp_path, monkeypatch, target, budget):
    study = tmp_path / "my study"
    (study / "problem").mkdir(parents=True)
    (study / "largest_feature.py").write_text(MODEL)
    (study / "problem/mine.yaml").write_text(PROBLEM)
    rows = ["problem=mine", "algorithm=all_reduce,local_sgd,gossip", *SIMULATED, "hardware.num_workers=2,4", *target]
    others = ["budget.epochs=3", "tracking=files", "seed=0,1", "hydra.sweeper.n_jobs=1"]
    done = command("-m", "--config-dir", "my study", *rows, *others, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    lines = done.stdout.splitlines()
    details = next(number for number, line in enumerate(lines) if line.startswith("details "))
    assert lines[details - 2].endswith(FAIR.strip()) and lines[details - 1].startswith("next ")
    assert "algorithm.learning_rate" not in done.stdout and "baseline=tuned tunes it" not in done.stdout

    words = shlex.split(lines[details - 1])
    options = parsed(words[words.index("tune") + 1 :])
    assert options.settings == [*rows, *budget, "tracking=files"]
    monkeypatch.chdir(tmp_path)
    tuned, left_out = rows_of(options.settings, [], options.config_dir)
    assert len(tuned) == 6 and not left_out


@pytest.mark.parametrize(
    ("typed", "kept"),
    [
        ("target.loss=null budget.steps=40 budget.seconds=5", ["budget.steps=40"]),
        ("target.loss=null budget.epochs=null budget.seconds=5", []),
        ("target.loss=0.3 budget.steps=40", []),
    ],
)
def test_a_tuning_keeps_the_budget_from_which_it_takes_its_target(typed, kept):
    run = setup("algorithm=all_reduce", "problem=digits_mlp", *SIMULATED, *typed.split())
    words = shlex.split(summarize_tuning(run)["speedup/tune_command"])
    assert [word for word in words if word.startswith("budget.")] == kept


def test_a_folder_of_the_search_path_becomes_the_config_dir_of_the_tuning(tmp_path):
    run = setup("algorithm=all_reduce", "problem=digits_mlp", *SIMULATED, f"hydra.searchpath=['file://{tmp_path}']")
    assert f"--config-dir={tmp_path}" in shlex.split(summarize_tuning(run)["speedup/tune_command"])
