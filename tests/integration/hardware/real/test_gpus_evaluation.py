"""A run with GPUs evaluates on one of them, and gives its memory back: on pretended GPUs, or on real ones (-m gpu)."""

import json

import pytest
import torch
from commands import ROOT, python
from composed import setup
from pretended_gpus import pretend

from hardware.real.cores import cuda
from harness.runner.program.evaluation_place import choose_evaluation_device, evaluates_on_workers

pytestmark = pytest.mark.linux("simulated CUDA devices")

SCRIPT = """
import json
import sys
from pathlib import Path

import torch
from composed import setup
from rich.console import Console
from torch import nn

from harness.runner.execute import execute_setup
from harness.runner.identity import describe_run
from harness.terminal.progress import Progress


class Net(nn.Sequential):
    def __init__(self, fails=False):
        super().__init__(nn.Linear(4, 8), nn.BatchNorm1d(8), nn.Linear(8, 3))
        self.fails = fails

    def forward(self, inputs):
        if not self.training:
            with Path("devices").open("a") as file:
                print(inputs.device.type, file=file)
            if self.fails and inputs.is_cuda:
                raise torch.OutOfMemoryError("CUDA out of memory")
        return super().forward(inputs)


def dataset():
    inputs = torch.randn(32, 4, generator=torch.Generator().manual_seed(0))
    return torch.utils.data.TensorDataset(inputs, inputs[:, :3].argmax(1))


def loss():
    return nn.CrossEntropyLoss(torch.tensor([1.0, 2.0, 3.0]))


def main():
    parts = [f"problem.{key}={{_target_:watched.{name}}}" for key, name in json.loads(sys.argv[1]).items()]
    usual = "problem=custom problem.dtype=float64 problem.minibatch_size=8 algorithm.learning_rate=0.1 baseline=none"
    usual += " budget.epochs=1 budget.observations=2 tracking=none hardware.num_workers=1"
    for words in sys.argv[2:]:
        Path("devices").write_text("")
        run = setup(*usual.split(), *parts, *words.split())
        summary = execute_setup(run, describe_run(run, {}, None), "", Progress(Console())).summary
        last_device = Path("devices").read_text().split()[-1]
        print("RESULT", json.dumps([summary["train/loss"], last_device, torch.cuda.memory_reserved()]))
"""
PARTS = {"model": "Net", "dataset": "dataset", "test_dataset": "dataset", "loss": "loss"}
BUILT_IN_SCRIPT = """
import sys

import torch
from composed import setup

from harness.runner.evaluation.snapshots import Evaluator
from harness.runner.program.evaluation_place import choose_evaluation_device


def main():
    for words in sys.argv[1:]:
        run = setup(*f"problem={words} algorithm=all_reduce hardware=gpus hardware.num_workers=1".split())
        device = choose_evaluation_device(run)
        assert device.type == "cuda", words
        on_gpu = Evaluator(run.problem, 0, device, show_note=sys.exit).initial_metrics([0])
        torch.testing.assert_close(on_gpu, Evaluator(run.problem, 0).initial_metrics([0]), rtol=1e-4, atol=0.01)
"""


def run_script(gpu, folder, script, *arguments):
    (folder / "watched.py").write_text(script)
    pretending = [ROOT / "tests/support/pretended_gpus.py", "-m", "watched"]
    start = pretending if gpu == "pretended" else ["-c", "import watched; watched.main()"]
    paths = f"{ROOT}:{ROOT / 'tests/support'}:{folder}"
    done = python(*start, *arguments, cwd=folder, PYTHONPATH=paths)
    assert done.returncode == 0, done.stdout + done.stderr
    return done


def train(gpu, folder, *commands):
    """Return what was printed, and each run's last loss, its evaluation's device and the memory that it has left."""
    done = run_script(gpu, folder, SCRIPT, json.dumps(PARTS), *commands)
    results = [json.loads(line.removeprefix("RESULT")) for line in done.stdout.splitlines() if "RESULT" in line]
    return done.stdout + done.stderr, results


@pytest.mark.slow
@pytest.mark.parametrize("gpu", ["pretended", pytest.param("real", marks=pytest.mark.gpu)])
def test_the_gpu_evaluates_as_the_cpu_does_and_leaves_a_failure_to_it(gpu, tmp_path):
    """The tolerance allows for float64 sums in another order."""
    algorithms = ["all_reduce", "parameter_server", "ensemble"]
    commands = [f"hardware=gpus algorithm={algorithm}" for algorithm in algorithms]
    commands.append("hardware=sim_dgx hardware.values_on=cuda algorithm=all_reduce")
    commands.append("hardware=gpus algorithm=all_reduce +problem.model.fails=true")
    printed, results = train(gpu, tmp_path, *commands)
    losses, devices, reserved_bytes = zip(*results, strict=True)
    assert devices == ("cuda", "cuda", "cuda", "cuda", "cpu")
    assert [losses[0], losses[3]] == pytest.approx([losses[-1]] * 2, rel=1e-10)
    assert printed.count("evaluated on the CPU from now on") == 1
    assert max(reserved_bytes[:3]) <= 2**27  # the loss's weights and the workspaces of cuBLAS stay


@pytest.mark.slow
@pytest.mark.parametrize("gpu", ["pretended", pytest.param("real", marks=pytest.mark.gpu)])
def test_built_in_networks_are_evaluated_on_the_gpu(gpu, tmp_path):
    """The tolerance allows for float32, and for a few near ties between the classes of an untrained model."""
    (tmp_path / "rows.csv").write_text("x,y,label\n" + "".join(f"{row},{row % 7},{row % 2}\n" for row in range(50)))
    problems = ["digits_mlp", "cnn", "table problem.path=rows.csv problem.label=label"]
    problems.append("transformer problem.layers=1 problem.context=8 problem.synthetic_characters=9000")
    run_script(gpu, tmp_path, BUILT_IN_SCRIPT, *problems)


@pytest.mark.parametrize(("algorithm", "is_on_workers"), [("ddp", True), ("parameter_server", False)])
def test_a_gpu_that_admits_one_process_is_left_to_the_workers(algorithm, is_on_workers, monkeypatch):
    pretend(monkeypatch.setattr)
    chosen = setup(f"algorithm={algorithm}", "problem=digits_mlp", "hardware=gpus", "tracking=none")
    monkeypatch.setattr(cuda, "is_exclusive", lambda: False)
    assert (choose_evaluation_device(chosen), evaluates_on_workers(chosen)) == (torch.device("cuda:0"), False)
    monkeypatch.setattr(cuda, "is_exclusive", lambda: True)
    assert (choose_evaluation_device(chosen), evaluates_on_workers(chosen)) == (torch.device("cpu"), is_on_workers)
