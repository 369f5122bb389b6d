"""No two trainings share a user's metric, loss or `collate_fn`, so a run does not depend on its baseline."""

import json
from pathlib import Path

import pytest
from commands import command

CODE = '''
import torch
from torch.nn.functional import cross_entropy


def make_data():
    features = torch.randn(64, 4, generator=torch.Generator().manual_seed(0))
    return torch.utils.data.TensorDataset(features, features[:, :3].argmax(1))


class Counter:
    """As a metric, it reports how often it has been called."""

    calls = 0

    def __call__(self, *arguments):
        self.calls += 1
        return self.calls


class Curriculum(Counter):
    def __call__(self, samples):
        features, labels = torch.utils.data.default_collate(samples)
        return features * (1 + super().__call__() / 1000), labels


class Vocabulary:
    def __init__(self):
        self.numbers = {}

    def __call__(self, samples):
        features, labels = torch.utils.data.default_collate(samples)
        numbers = [self.numbers.setdefault(float(row[0]), len(self.numbers)) for row in features]
        return features + torch.tensor(numbers)[:, None] / 64, labels


def anneal(outputs, targets, count):
    return cross_entropy(outputs, targets) * (1 + count() / 1e6)


def make_closure():
    count = Counter()
    return lambda outputs, targets: anneal(outputs, targets, count)
'''
PROBLEM = """
defaults: [custom, _self_]
minibatch_learning_rate: 0.1
model: {_target_: torch.nn.Linear, in_features: 4, out_features: 3}
dataset: {_target_: remembering.make_data}
metrics: {calls: {_target_: remembering.Counter}}
minibatch_size: 8
"""
CASES = {
    "collate_fn": "loss: torch.nn.CrossEntropyLoss\ncollate_fn: remembering.Curriculum",
    "closure": "loss: remembering.make_closure",
    "argument": "loss: {_target_: remembering.anneal, count: {_target_: remembering.Counter}}",
}


def write_study(folder: Path, settings: str) -> list[str]:
    """Write the user's files, and return the arguments of a short run."""
    (folder / "problem").mkdir()
    (folder / "problem" / "remembering.yaml").write_text(PROBLEM + settings)
    (folder / "remembering.py").write_text(CODE)
    chosen = [f"--config-dir={folder}", "problem=remembering", "algorithm=all_reduce", "hardware.num_workers=2"]
    return [*chosen, "budget.epochs=2", "budget.observations=2", "tracking=files"]


def read_curves(folder: Path) -> list[tuple[float, float]]:
    rows = map(json.loads, (folder / "history.jsonl").read_text().splitlines())
    return [(row["train/loss"], row["train/calls"]) for row in rows]


@pytest.mark.slow(except_for=["collate_fn-sim_ethernet"], all_cases=True)
@pytest.mark.parametrize("hardware", ["sim_ethernet", "cpu"])
@pytest.mark.parametrize("case", CASES)
def test_a_run_is_the_same_with_and_without_its_baseline(case: str, hardware: str, tmp_path: Path) -> None:
    chosen = [*write_study(tmp_path, CASES[case]), f"hardware={hardware}"]
    for baseline in ("none", "fresh"):
        done = command(*chosen, f"baseline={baseline}", f"hydra.run.dir={tmp_path / baseline}", runs_dir=tmp_path)
        assert done.returncode == 0, done.stderr
    curves = read_curves(tmp_path / "fresh")
    assert curves == read_curves(tmp_path / "none")
    assert [calls for _, calls in curves] == [1, 2, 3]  # a metric remembers the evaluations of its own run


@pytest.mark.slow
def test_a_simulated_restart_keeps_the_collate_fn(tmp_path: Path) -> None:
    """A `collate_fn` may number words as it meets them, and the restored weights need the same numbers."""
    chosen = write_study(tmp_path, "loss: torch.nn.CrossEntropyLoss\ncollate_fn: remembering.Vocabulary")
    chosen += ["hardware=sim_ethernet", "hardware/compute=fixed", "baseline=none", "checkpoint.every_epochs=0.5"]
    for name, times_s in (("whole", "[]"), ("restarted", "[0.008]")):
        done = command(*chosen, f"faults.times_s={times_s}", f"hydra.run.dir={tmp_path / name}", runs_dir=tmp_path)
        assert done.returncode == 0, done.stderr
    whole, restarted = (json.loads((tmp_path / name / "summary.json").read_text()) for name in ("whole", "restarted"))
    assert len(restarted["goodput/faults"]) == 1 and restarted["train/loss"] == whole["train/loss"]


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ["all_reduce", "fsdp"])
def test_a_metric_on_the_workers_sees_the_initial_model_first(algorithm: str, tmp_path: Path) -> None:
    chosen = write_study(tmp_path, "loss: torch.nn.CrossEntropyLoss")
    chosen += [f"algorithm={algorithm}", "hardware=cpu", "evaluate_on=workers", "baseline=none"]
    done = command(*chosen, f"hydra.run.dir={tmp_path / 'run'}", runs_dir=tmp_path)
    assert done.returncode == 0, done.stderr
    assert [calls for _, calls in read_curves(tmp_path / "run")] == [1, 2, 3]
