"""Measures how well the recipes of `twinclock tune --recipe` serve three models of a user.

    python -m experiments.benchmarks.recipes [scans] [topics] [regression]

The models are in the folder `own_models`. `scans` trains with SGD on real data, `topics` with Adam, and `regression`
with momentum. Their runs are simulated, with five seeds that the tuning has not used. For each model, the result has:

    measuring_s     the wall seconds of the command that measures the recipe
    default_batch   the median time of `all_reduce` on 8 workers with the recipe's defaults, divided by that with the
                    model's own batch and a learning rate that is tuned for 8 workers
    own_batch       the same, if the recipe's run keeps the model's own batch, which makes an untuned global batch
    reached         for each other algorithm and number of workers, how many seeds reach the target with the defaults

`reached` is no independent test, since the safety margins of those algorithms' rates were chosen on these models.
"""

import json
import math
import shutil
import subprocess
import sys
import time
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

import torch

from experiments.benchmarks.tuning import best_of
from harness.commands.tune.cases import rows_of
from harness.runner.baselines.trials import try_setup
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.settings.composing import composed

MODELS = {"scans": "sgd", "topics": "adam", "regression": "momentum"}  # the optimizer of each problem
ALGORITHMS = ("hogwild", "parameter_server", "gossip", "local_sgd")
UNTUNED_WORKERS = 8
SEEDS = range(50, 55)


def measure_times(study: Path, *overrides: str) -> list[float]:
    """Return each seed's virtual seconds to the target; infinity if it does not hold the target within its budget.

    Here and below, `study` is a copy of `own_models`. It is the folder of configs, and receives the recipes.
    """
    config = composed([*overrides, "tracking=none", "baseline=none"], study, as_hydra=True)
    setup, _ = check_setup(build_setup(config))
    return [try_setup(setup, seed, setup.epochs).time_s for seed in SEEDS]


def compare_with_tuning(study: Path, name: str) -> dict[str, float]:
    """Return how many times as long as a tuned run all-reduce takes with the recipe."""
    machine = ["algorithm=all_reduce", "hardware=sim_ethernet", f"hardware.num_workers={UNTUNED_WORKERS}"]
    plain = [*machine, f"problem={name}", f"algorithm/optimizer={MODELS[name]}"]
    (row,), _ = rows_of([*plain, "tracking=none"], [], study)  # a row is one case for the tuner
    best = best_of(row).best  # the best learning rate, with its epochs to the target
    runs = {
        "tuned": [*plain, f"algorithm.learning_rate={best.rate}", f"budget.epochs={3 * best.epochs}"],
        "default_batch": [*machine, f"problem={name}_recipe"],
        "own_batch": [*machine, f"problem={name}_recipe", f"algorithm.batch_size={row.setup.algorithm.batch_size}"],
    }
    times_s = {label: median(measure_times(study, *overrides)) for label, overrides in runs.items()}
    tuned_s = times_s.pop("tuned")
    return {label: round(time_s / tuned_s, 2) for label, time_s in times_s.items()}


def count_reached(study: Path, name: str) -> dict[str, int]:
    """Return the number of seeds that reach the target within the default budget, by algorithm and workers."""
    counts = {}
    for algorithm in ALGORITHMS:
        hardware = "sim_epyc" if algorithm == "hogwild" else "sim_ethernet"
        for workers in (2, 16):
            run = f"problem={name}_recipe algorithm={algorithm} hardware={hardware} hardware.num_workers={workers}"
            times_s = measure_times(study, *run.split())
            counts[f"{algorithm} on {workers}"] = sum(map(math.isfinite, times_s))
    return counts


def measure_model(study: Path, name: str) -> dict[str, Any]:
    """Give a model its recipe with the command that a user types, and return the model's figures."""
    settings = [f"problem={name}", f"algorithm/optimizer={MODELS[name]}", "hardware=sim_ethernet", "tracking=none"]
    command = [sys.executable, "-m", "harness.commands.tune", "--recipe", f"--config-dir={study}", *settings]
    start = time.perf_counter()
    subprocess.run(command, stdout=sys.stderr, check=True)
    measuring_s = round(time.perf_counter() - start)
    return {"measuring_s": measuring_s, **compare_with_tuning(study, name), "reached": count_reached(study, name)}


def main() -> None:
    """Print the figures of the models that are named, or of all."""
    torch.set_num_threads(1)
    with TemporaryDirectory(prefix="twinclock-") as folder:
        study = shutil.copytree(Path(__file__).with_name("own_models"), Path(folder, "study"))
        print(json.dumps({name: measure_model(study, name) for name in sys.argv[1:] or MODELS}))


if __name__ == "__main__":
    main()
