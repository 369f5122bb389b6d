"""Compares a Hogwild step on a sparse embedding with the step of a plain `share_memory()` script.

    python -m experiments.benchmarks.sparse [--growth]

Two workers train a table of a million rows under a linear layer. The harness and `sparse_script.py` take turns, and
only the second half of their steps is timed. The target is a ratio of at most 1.2. With `--growth` it prints instead
the steps of every algorithm that keeps gradients sparse, on a small and a large table and on both clocks.

On a Xeon (2.0 GHz), a step takes 1.18x the script's time (1.14 to 1.32).
"""

import argparse
import json
import statistics
import subprocess
import sys

from experiments.benchmarks import sparse_script
from experiments.benchmarks.sparse_script import BATCH, LEARNING_RATE, ROWS, STEPS, WORKERS
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.program.making import make_program
from harness.runner.setup import Setup
from harness.settings.composing import composed

PAIRS = 5
ALGORITHMS = ("sgd", "hogwild", "all_reduce", "ddp", "parameter_server")
SMALL_ROWS = 10_000
GROWTH_STEPS = {"cpu": 600, "sim_cpu": 20}


def set_up_run(algorithm: str, hardware: str, rows: int, steps: int) -> Setup:
    """Return the checked setup of a run on the script's model and data."""
    options = [f"algorithm={algorithm}", f"hardware={hardware}", "problem=custom", "tracking=none"]
    for part in ("model", "dataset"):
        options.append(f"problem.{part}={{_target_:{sparse_script.__name__}.build_{part},rows:{rows}}}")
    options.append("problem.loss={_target_:torch.nn.CrossEntropyLoss}")
    options += [f"algorithm.batch_size={BATCH}", f"algorithm.learning_rate={LEARNING_RATE}"]
    options += [f"hardware.num_workers={WORKERS}", f"budget.epochs={steps / STEPS!r}", "budget.observations=2"]
    return check_setup(build_setup(composed(options, as_hydra=True)))[0]


def time_harness_s(setup: Setup) -> float:
    """Run a setup, and return the seconds of a worker's step on its own clock."""
    execution = setup.machine.execute(make_program(setup), lambda samples: None)
    if execution.failure is not None:
        raise execution.failure
    first, last = execution.observations
    return (last.time_s - first.time_s) / (last.samples - first.samples) * BATCH * setup.num_workers


def time_script_s() -> float:
    """Run the plain script, and return the seconds of a worker's step."""
    return float(subprocess.check_output([sys.executable, "-m", sparse_script.__name__]))


def compare_with_script() -> dict[str, float]:
    """Return the medians of both steps, and of their ratio."""
    setup = set_up_run("hogwild", "cpu", ROWS, STEPS)
    pairs = [(time_harness_s(setup), time_script_s()) for _ in range(PAIRS)]
    return {
        "ratio": round(statistics.median(harness_s / script_s for harness_s, script_s in pairs), 2),
        "harness_us_per_step": round(1e6 * statistics.median(harness_s for harness_s, _ in pairs)),
        "script_us_per_step": round(1e6 * statistics.median(script_s for _, script_s in pairs)),
    }


def measure_growth() -> dict[str, dict[int, int]]:
    """Return the microseconds of each algorithm's step, by the rows of the table."""
    figures = {}
    for algorithm in ALGORITHMS:
        for hardware, steps in GROWTH_STEPS.items():
            setups = {rows: set_up_run(algorithm, hardware, rows, steps) for rows in (SMALL_ROWS, ROWS)}
            steps_us = {rows: round(1e6 * time_harness_s(setup)) for rows, setup in setups.items()}
            figures[f"{algorithm}, {hardware}, us_per_step"] = steps_us
    return figures


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--growth", action="store_true", help="time every algorithm on a small and a large table")
    figures = measure_growth() if parser.parse_args().growth else compare_with_script()
    print(json.dumps({"benchmark": "sparse", **figures}))


if __name__ == "__main__":
    main()
