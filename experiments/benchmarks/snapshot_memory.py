"""Measures the memory that snapshots, their evaluation and the final weights take beyond training, in model sizes.

    python -m experiments.benchmarks.snapshot_memory [MILLIONS_OF_PARAMETERS ...]

Memory is the peak of the proportional set size of all processes of a run together, read every 10 ms. It includes the
pages of spooled snapshots while they are mapped. Training alone is the same execution with an observer that takes no
snapshot, and without the runner's evaluation.

On an EPYC, the extra memory is about one model.
"""

import io
import json
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import torch
from rich.console import Console
from torch import nn

from harness.core.program.program import Program
from harness.problems.layered import Layered
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.execute import execute_setup
from harness.runner.identity import describe_run
from harness.runner.program.making import make_program
from harness.settings.composing import composed
from harness.terminal.progress import Progress

LAYERS = 10
STEPS = 12
WORKERS = 2
POINTS = (2, STEPS)  # the numbers of evaluation points that are compared; each point takes a snapshot
CASES = {"all_reduce": "cpu", "fsdp": "cpu", "gossip": "sim_ethernet"}  # the hardware of each algorithm


@dataclass(frozen=True)
class Wide(Layered):
    """Square layers, and so few samples that activations take no memory to speak of."""

    width: int
    num_samples: int = STEPS * WORKERS

    def build_model(self, device: torch.device, seed: int) -> nn.Module:
        """Return the layers."""
        return nn.Sequential(*(nn.Linear(self.width, self.width, device=device) for _ in range(LAYERS)))

    def gather(self, samples: torch.Tensor) -> tuple[torch.Tensor, ...]:
        """Return rows that are their own targets."""
        rows = torch.sin(samples[:, None] + torch.arange(self.width))  # (samples, width); the values do not matter
        return rows, rows

    def objective(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        """Return the mean squared error."""
        return nn.functional.mse_loss(outputs, targets)

    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """Return the loss over all samples."""
        return {"train/loss": float(self.loss(model, torch.arange(self.num_samples)))}


class Unobserved(Program):
    """A program whose workers take no snapshots."""

    def run(self, worker: Any) -> None:
        """Switch off the observer's snapshots and its check for finite values, and train."""
        worker._observer._snapshot = worker._observer._check_finite = lambda *_: None
        super().run(worker)


def train(algorithm: str, width: int, points: int) -> None:
    """Do one run with this many evaluation points. With 0, only train, without snapshots and evaluation."""
    settings = [f"algorithm={algorithm}", f"hardware={CASES[algorithm]}", f"hardware.num_workers={WORKERS}"]
    settings += ["algorithm.batch_size=1", "budget.epochs=1", f"budget.observations={points or 1}", "tracking=none"]
    settings += ["problem=logistic_regression", "target.loss=null", "algorithm.learning_rate=0.001"]
    setup = build_setup(composed(settings, as_hydra=True))
    problem = Wide(
        "float32", learning_rate=0.01, minibatch_size=1, minibatch_learning_rate=0.01, target_loss=None, width=width
    )
    setup, _ = check_setup(replace(setup, problem=problem))
    print("checked", flush=True)  # `peak_bytes` waits for this line
    if points:
        outcome = execute_setup(setup, describe_run(setup, {}, None), "", Progress(Console(file=io.StringIO())))
        failure = outcome.failure
    else:
        unobserved = Unobserved(**vars(make_program(setup)))  # the same fields, in the class without snapshots
        failure = setup.machine.execute(unobserved, lambda samples: None).failure
    if failure is not None:
        raise failure
    if points and outcome.weights is not None:
        with tempfile.TemporaryDirectory() as folder:
            outcome.weights(Path(folder))  # writes the final weights, as a recorded run does


def tree_bytes(pid: int) -> int:
    """Return the proportional set size of a process and its descendants."""
    with suppress(OSError, IndexError):  # the process has ended meanwhile
        process_bytes = int(Path(f"/proc/{pid}/smaps_rollup").read_text().partition("Pss:")[2].split()[0]) * 1024
        children: list[str] = []
        for path in Path(f"/proc/{pid}/task").glob("*/children"):
            children += path.read_text().split()
        return process_bytes + sum(tree_bytes(int(child)) for child in children)
    return 0


def peak_bytes(algorithm: str, width: int, points: int) -> int:
    """Return the peak memory of a run in a new process, after its checks."""
    call = f"from {__spec__.name} import train; train({algorithm!r}, {width}, {points})"
    with subprocess.Popen([sys.executable, "-c", call], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        peak = 0
        _ = process.stdout.readline()  # waits until `train` has done its checks
        while process.poll() is None:
            peak = max(peak, tree_bytes(process.pid))
            time.sleep(0.01)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, call)
    return peak


def main(millions: list[float]) -> None:
    """Print one JSON line."""
    figures = {}
    for size in millions:
        width = round((size * 1e6 / LAYERS) ** 0.5)
        model_bytes = 4 * LAYERS * width * (width + 1)  # weights and biases in float32
        for algorithm, hardware in CASES.items():
            training_bytes = peak_bytes(algorithm, width, points=0)
            beyond = {f"{n}_points": (peak_bytes(algorithm, width, n) - training_bytes) / model_bytes for n in POINTS}
            figures[f"{size:g}M {algorithm} {hardware}"] = {key: round(value, 2) for key, value in beyond.items()}
    print(json.dumps({"benchmark": "snapshot_memory", **figures}))


if __name__ == "__main__":
    main(list(map(float, sys.argv[1:])) or [10, 100])
