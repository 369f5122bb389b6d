"""A loss of means and sums is averaged over batches, and never compared with the pooled one of earlier releases."""

import json
import re
from pathlib import Path

import pytest
import torch
from commands import command, python
from own_losses import each_token, padded, problem_of, tagger, tokens
from small_study import CHOICES, run_study, write_study

import twinclock

CODE = """
import torch
def Net():
    return torch.nn.Linear(1, 1)
def dataset():
    return torch.utils.data.TensorDataset(torch.ones(128, 1), torch.ones(128, 1))
def criterion(outputs, targets):
    return (outputs - targets).square().mean() + (1 + 0 * outputs).sum()
"""


def add_sum(scores: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    return tokens(scores, labels) + scores.square().sum() / 100


def divide_two_sums(scores: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    return (each_token(scores, labels).sum() + scores.square().sum()) / (labels >= 0).sum()


@pytest.mark.parametrize(
    ("loss", "typed_size", "size"), [(add_sum, None, 6), (add_sum, 12, 12), (divide_two_sums, None, 36)]
)
def test_only_a_mixed_loss_is_averaged_over_batches(loss, typed_size: int | None, size: int) -> None:
    data = padded(samples=36)
    batches = torch.utils.data.DataLoader(data, size)
    expected = torch.stack([loss(tagger()(inputs), labels) for inputs, labels in batches]).mean().item()
    problem = problem_of(tagger(), data, loss, minibatch_size=6, mixed_loss_batch_size=typed_size)
    assert problem.evaluate(tagger())["train/loss"] == pytest.approx(expected)


@pytest.mark.slow
def test_an_earlier_run_resumes_with_its_definition_and_is_kept_apart(tmp_path: Path) -> None:
    write_study(tmp_path, CODE)
    old = run_study(tmp_path, "baseline=none checkpoint.every_epochs=1 checkpoint.keep=1", "old")
    file = tmp_path / "runs/old/manifest.json"
    manifest = json.loads(file.read_text())
    del manifest["mixed_loss"], manifest["config"]["problem"]["mixed_loss_batch_size"]
    manifest["versions"]["twinclock"] = "0.12.0"
    file.write_text(json.dumps(manifest))
    assert command("resume=runs/old", "budget.epochs=3", cwd=tmp_path).returncode == 0
    assert round(json.loads(file.with_name("summary.json").read_text())["train/loss"]) == 128
    assert round(run_study(tmp_path, "seed=1", "new")["train/loss"]) == 32
    runs = twinclock.compare(tmp_path / "runs/old", tmp_path / "runs/new").runs
    assert runs.sort_values("seed")["problem.code_version"].tolist() == [1, 2]
    named = ["algorithm=all_reduce", "hardware=sim_ethernet", f"baseline='{old['run/id']}'"]
    assert "means and sums" in command(*CHOICES, *named, cwd=tmp_path).stderr


@pytest.mark.slow
def test_an_earlier_tuning_resumes_with_its_definition(tmp_path: Path) -> None:
    write_study(tmp_path, CODE)
    settings = ["algorithm=sgd", "hardware=sim_ethernet", "target.loss=1000", "--jobs", "1"]
    # The first trial ends the tuning with an error that quotes the initial loss.
    initial = r"initial model's train/loss, (\d+)"
    new = python("-m", "harness.commands.tune", *CHOICES, *settings, cwd=tmp_path)
    assert 32 <= int(re.findall(initial, new.stderr)[0]) < 64
    (file,) = tmp_path.glob("runs/tunings/*/arguments.json")
    arguments = json.loads(file.read_text())
    del arguments["mixed_loss"]
    file.write_text(json.dumps(arguments))
    old = python("-m", "harness.commands.tune", "resume=last", cwd=tmp_path)
    assert int(re.findall(initial, old.stderr)[0]) >= 128
