"""Measures what a run spends on a user's own code: the tests of its assumptions, and each rank's copy of its loss.

    python -m experiments.benchmarks.own_code

`assumptions_s` is the CPU time of `check_assumptions` and of the model's second build, for each of the twelve scripts
in tests/support/scripts. `over_dry_runs` divides that by the time of the other dry runs. The peak memory is that of a
simulated run whose loss has a frozen network of 64 MB.
"""

import json
import os
import subprocess
import sys
import time
from importlib import import_module
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import torch
from torch import nn

from harness.runner.build import build_setup
from harness.runner.checks.assumptions import check_assumptions
from harness.settings.composing import composed
from harness.terminal.commands import ROOT

SCRIPTS = ROOT / "tests/support/scripts"
RUN = ["problem=custom", "algorithm=all_reduce", "hardware=sim_ethernet", "baseline=none", "tracking=none"]


class Perceptual(nn.Module):
    """Compares the features of a frozen network. As with VGG, its later layers are never used."""

    def __init__(self) -> None:
        super().__init__()
        layers = [nn.Linear(1000, 1000) for _ in range(16)]
        self.network = nn.Sequential(nn.Linear(4, 1000), *layers).requires_grad_(False)

    def forward(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        """Return the mean squared difference of the features."""
        return nn.functional.mse_loss(self.network[0](outputs), self.network[0](targets))


def make_model() -> nn.Module:
    """Return a model whose memory does not count."""
    return nn.Linear(4, 4)


def make_dataset() -> torch.utils.data.TensorDataset:
    """Return enough samples for two steps of forty ranks."""
    inputs = torch.randn(320, 4)
    return torch.utils.data.TensorDataset(inputs, inputs.flip(1))


def time_checks(script: Path) -> tuple[float, float]:
    """Return the CPU seconds of the tests of assumptions on a script, and those of its other dry runs."""
    name = script.stem
    script_globals = vars(import_module(name))
    settings = [f"problem.model={name}.Net", f"problem.dataset={name}.dataset"]
    settings.append(f"problem.loss={name}.criterion" if "criterion" in script_globals else "problem.loss=model")
    if "collate" in script_globals:
        settings.append(f"problem.collate_fn={name}.collate")
    if name == "bag_of_words":
        settings.append("problem.target=0")  # its batches have the labels first
    setup = build_setup(composed([*RUN, *settings], as_hydra=True))
    start_s = time.process_time()
    _ = setup.problem.num_samples, setup.problem.loss_terms  # reading these properties does the other dry runs
    between_s = time.process_time()
    check_assumptions(setup)
    setup.problem.build_model(torch.device("cpu"), 0)  # the model's second build
    return time.process_time() - between_s, between_s - start_s


def measure_peak_mib(num_ranks: int) -> int:
    """Return the peak memory of a simulated run with the perceptual loss."""
    parts = {"model": "make_model", "dataset": "make_dataset", "loss": "Perceptual"}
    settings = [f"problem.{key}={__spec__.name}.{name}" for key, name in parts.items()]
    settings += ["problem.minibatch_size=4", "budget.steps=2", f"hardware.num_workers={num_ranks}"]
    settings.append("algorithm.learning_rate=0.1")  # so that no trial runs
    command = [sys.executable, str(ROOT / "run.py"), *RUN, *settings]
    with TemporaryDirectory() as folder, subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)  # unlike `process.wait`, this also returns the peak memory
    if status:
        raise subprocess.CalledProcessError(status, command)
    return usage.ru_maxrss // 1024


def main() -> None:
    """Print one JSON line."""
    few_mib = measure_peak_mib(4)
    many_mib = measure_peak_mib(40)
    sys.path.append(str(SCRIPTS))
    timings = [time_checks(script) for script in sorted(SCRIPTS.glob("*.py"))]
    checks_s = [check_s for check_s, _ in timings]
    assumptions_s = {"median": round(median(checks_s), 3), "most": round(max(checks_s), 3)}
    over_dry_runs = round(median(check_s / others_s for check_s, others_s in timings), 2)
    peak_mib = {"4 ranks": few_mib, "40 ranks": many_mib, "ratio": round(many_mib / few_mib, 2)}
    figures = {"assumptions_s": assumptions_s, "over_dry_runs": over_dry_runs, "peak_mib": peak_mib}
    print(json.dumps({"benchmark": "own_code", **figures}))


if __name__ == "__main__":
    main()
