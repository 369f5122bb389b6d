"""Measures what a user gets from two cores on `digits_mlp`, real and simulated, through `run.py`.

    python -m experiments.benchmarks.cores [real | simulated] [--repeats 5]

    real       the samples per second of two workers over those of `sgd` with a worker's batch size, for each
               transport. The runs take turns in one sweep. `all_reduce alone` has one worker.
    simulated  the processor time of a step of one of 8 simulated workers, over that of a bare loop without
               `torch.optim`. A step's time is the difference between two commands with different budgets.

Each figure is the median of the repeats' ratios. It needs idle cores.
"""

import argparse
import json
import os
import statistics
import tempfile
import time
from collections import defaultdict
from pathlib import Path

import torch

from experiments.benchmarks.commands import run_command
from harness.calibration.twins import option
from harness.problems.base import Problem

BATCH = 16
RUN = ["problem=digits_mlp", f"algorithm.batch_size={BATCH}", "baseline=none", "tracking=files"]
REAL = {
    "sgd": ("sgd", 1, "auto"),
    "all_reduce": ("all_reduce", 2, "auto"),
    "gossip": ("gossip", 2, "auto"),
    "all_reduce alone": ("all_reduce", 1, "auto"),
    "all_reduce over gloo": ("all_reduce", 2, "gloo"),
    "gossip over gloo": ("gossip", 2, "gloo"),
}
SIMULATED = ("all_reduce", "local_sgd", "gossip")
EPOCHS = (5, 65)  # the budgets of the two simulated commands
BARE_STEPS = 1500


def measure_real(folder: Path, repeats: int) -> dict[str, float]:
    """Return the throughput of each real case over the sequential one's."""
    (folder / "case").mkdir()
    for number, (algorithm, workers, transport) in enumerate(REAL.values()):
        hardware = {"num_workers": workers, "transport": transport}
        settings = {"defaults": [{"override /algorithm": algorithm}], "hardware": hardware}
        (folder / "case" / f"c{number}.yaml").write_text(f"# @package _global_\n{json.dumps(settings)}")
    seeds = ",".join(map(str, range(repeats)))
    cases = ",".join(f"c{number}" for number in range(len(REAL)))
    sweep = [f"seed={seeds}", f"+case={cases}", *RUN, "hardware=cpu", "algorithm.learning_rate=0.15"]
    run_command(["-m", "--config-dir", str(folder), *sweep], folder)
    epochs_s: dict[tuple, dict[int, float]] = defaultdict(dict)
    for file in folder.glob("runs/**/summary.json"):
        manifest = json.loads(file.with_name("manifest.json").read_text())
        case = manifest["tags"][0], manifest["num_workers"], manifest["config"]["hardware"]["transport"]
        epochs_s[case][manifest["seed"]] = json.loads(file.read_text())["perf/time_per_epoch_s"]
    sequential_s = epochs_s[REAL["sgd"]]
    ratios = {name: [sequential_s[seed] / each for seed, each in epochs_s[case].items()] for name, case in REAL.items()}
    return {name: round(statistics.median(each), 2) for name, each in ratios.items() if name != "sgd"}


def time_bare_step(problem: Problem) -> float:
    """Return the processor seconds of a step of SGD that is written by hand."""
    model = problem.build_model(torch.device("cpu"), 0)
    parameters = [*model.parameters()]
    batches = torch.randint(problem.num_samples, (BARE_STEPS, BATCH)).unbind()
    begin_s = time.process_time()
    for batch in batches:
        problem.loss(model, batch).backward()
        with torch.no_grad():
            for parameter in parameters:
                assert parameter.grad is not None
                parameter.add_(parameter.grad, alpha=-0.1)
                parameter.grad = None
    return (time.process_time() - begin_s) / BARE_STEPS


def time_command(algorithm: str, epochs: int, folder: Path) -> float:
    """Return the processor seconds of a simulated run's command."""
    before = os.times()
    hardware = ["hardware=sim_ethernet", "hardware.num_workers=8"]
    run_command([f"algorithm={algorithm}", *RUN, *hardware, f"budget.epochs={epochs}"], folder)
    after = os.times()
    return after.children_user + after.children_system - before.children_user - before.children_system


def measure_simulated(folder: Path, repeats: int) -> dict[str, float]:
    """Return the time of each algorithm's simulated step over a bare step's."""
    problem = option("problem/digits_mlp")
    steps = (EPOCHS[1] - EPOCHS[0]) * problem.num_samples / BATCH
    time_bare_step(problem)
    time_command(SIMULATED[0], 1, folder)  # it fills the caches of compiled code
    ratios = defaultdict(list)
    for _ in range(repeats):
        for algorithm in SIMULATED:
            short_s = time_command(algorithm, EPOCHS[0], folder)
            bare_s = time_bare_step(problem)
            long_s = time_command(algorithm, EPOCHS[1], folder)
            ratios[algorithm].append((long_s - short_s) / steps / bare_s)
    return {name: round(statistics.median(each), 2) for name, each in ratios.items()}


def main() -> None:
    """Print one JSON line."""
    parts = {"real": measure_real, "simulated": measure_simulated}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", nargs="?", choices=parts, help="both, unless one is named")
    parser.add_argument("--repeats", type=int, default=5)
    given = parser.parse_args()
    torch.set_num_threads(1)
    figures = {}
    for name in [given.part] if given.part else parts:
        with tempfile.TemporaryDirectory() as folder:
            figures[name] = parts[name](Path(folder), given.repeats)
    print(json.dumps({"benchmark": "cores", **figures}))


if __name__ == "__main__":
    main()
