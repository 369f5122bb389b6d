"""All processes of a command order a set in the same way, and a run is refused if their data differ all the same."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from commands import ROOT, command
from small_study import CHOICES, write_study

from harness.records.record import Record

SCRIPT = """
import sys
from harness.environment.hash_seed import fix_hash_seed
fix_hash_seed(sys._getframe())
print(sys.flags.hash_randomization, sys.flags.optimize, sys.argv[1], input())
sys.exit(3)
"""
CLASSES = """
import os, numpy, torch
os.environ["PYTHONHASHSEED"] = "42"
criterion = torch.nn.CrossEntropyLoss
def Net():
    return torch.nn.Linear(12, 12)
def dataset(is_unseeded=False):
    kinds = torch.arange(384) % 12
    names = [f"kind{kind}" for kind in kinds.tolist()]
    classes = list(set(names))
    if is_unseeded:
        numpy.random.default_rng().shuffle(classes)
    return torch.utils.data.TensorDataset(4 * torch.eye(12)[kinds], torch.tensor([*map(classes.index, names)]))
"""


def start_python(folder: Path, *arguments: str, seed: str = "") -> subprocess.CompletedProcess:
    environment = os.environ | {"PYTHONHASHSEED": seed, "PYTHONPATH": str(ROOT)}
    command = [sys.executable, *arguments]
    return subprocess.run(
        command, cwd=folder, env=environment, input="typed", capture_output=True, text=True, check=False
    )


def test_a_restart_keeps_options_arguments_input_and_status(tmp_path: Path) -> None:
    (tmp_path / "script.py").write_text(SCRIPT)
    done = start_python(tmp_path, "-O", "script.py", "a b")
    assert (done.returncode, done.stdout) == (3, "0 1 a b typed\n")


@pytest.mark.parametrize(("options", "seed"), [("", "7"), ("", "random"), ("-m cProfile -o profile", "")])
def test_a_users_seed_and_a_profiler_are_left_alone(tmp_path: Path, options: str, seed: str) -> None:
    (tmp_path / "script.py").write_text(SCRIPT)
    assert start_python(tmp_path, *options.split(), "script.py", "a", seed=seed).stdout == "1 0 a typed\n"


@pytest.mark.slow
def test_real_workers_number_classes_as_the_evaluation_does(tmp_path: Path) -> None:
    write_study(tmp_path, CLASSES)
    settings = "algorithm=all_reduce hardware=cpu budget.epochs=8 budget.observations=2 baseline=none hydra.run.dir=run"
    done = start_python(tmp_path, str(ROOT / "run.py"), *CHOICES, *settings.split())
    assert done.returncode == 0, done.stderr
    summary = json.loads((tmp_path / "run/summary.json").read_text())
    assert summary["train/loss"] < 1


@pytest.mark.slow
def test_a_run_is_refused_if_its_processes_have_made_different_data(tmp_path: Path) -> None:
    write_study(tmp_path, CLASSES)
    settings = "algorithm=all_reduce algorithm.learning_rate=0.1 hardware=cpu +problem.dataset.is_unseeded=true"
    done = command(*CHOICES, *settings.split(), cwd=tmp_path)
    assert done.returncode == 1 and "samples differ between the processes" in done.stderr, done.stderr
    assert not [*tmp_path.rglob("*.safetensors")]


CACHE = """
import functools, torch
criterion = torch.nn.CrossEntropyLoss
def Net():
    return torch.nn.Linear(4, 4)
class dataset(torch.utils.data.Dataset):
    def __init__(self, size):
        self.size = size
    def __len__(self):
        return self.size
    @functools.cache
    def __getitem__(self, index):
        return torch.eye(4)[index % 4] + 0.3 * torch.randn(4), index % 4
"""
REAL = "algorithm=all_reduce algorithm.learning_rate=0.1 hardware=cpu baseline=none budget.epochs=1 hydra.run.dir=run"


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("size", [16, 256])  # the checks before the run read all of the smaller one
def test_a_cache_of_augmented_samples_is_no_proof_of_different_data(size: int, tmp_path: Path) -> None:
    write_study(tmp_path, CACHE)
    done = command(*CHOICES, *REAL.split(), "algorithm.batch_size=8", f"+problem.dataset.size={size}", cwd=tmp_path)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_a_run_of_an_earlier_release_resumes_with_a_warning(tmp_path: Path) -> None:
    write_study(tmp_path, CLASSES)
    settings = [*REAL.split(), "+problem.dataset.is_unseeded=true", "checkpoint.every_s=600"]
    assert command(*CHOICES, *settings, cwd=tmp_path).returncode == 1
    Record(tmp_path / "run").amend({"versions": {"twinclock": "0.22.0"}})
    done = command("resume=run", cwd=tmp_path)
    assert done.returncode == 0 and "warning: the training samples differ" in done.stderr, done.stderr
