"""The error of eight twins as users run them, against the medians of five real runs. The target is 8 % in the median.

    python -m experiments.benchmarks.twins [--runs 5] [--epochs 4]

The cache starts without a calibration. Each twin is a command of its own, the one that its real run prints, so it
measures what it lacks and checks the rest. The real runs are two sweeps, before and after the twins, in which the cases
take turns with one seed. Runs are shorter than by default, with as many evaluations an epoch, and have no baselines.
An error is the simulated time per epoch over the median of the real ones, minus 1. It needs idle cores.
"""

import argparse
import json
import math
import os
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from harness.records.stored_calibration import VARIABLE
from harness.terminal.commands import ROOT

EPOCH = "perf/time_per_epoch_s"
ALGORITHMS = {  # by problem
    "logistic_regression": ("hogwild", "all_reduce"),
    "digits_mlp": ("fsdp", "pipeline", "all_reduce", "gossip", "parameter_server", "hogwild"),
}
Case = tuple[str, str]  # an algorithm and a problem


def run_command(arguments: Sequence[str], folder: Path) -> str:
    """Run `run.py` with the runs and the cache in a folder, and return what it prints."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(VARIABLE)}
    environment["XDG_CACHE_HOME"] = str(folder / "cache")
    command = [sys.executable, str(ROOT / "run.py"), *arguments]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{shlex.join(command)} has failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def run_for_real(folder: Path, runs: int, epochs: float) -> None:
    """Run every case this many times on the default hardware."""
    for problem, algorithms in ALGORITHMS.items() if runs else ():
        cases = [f"seed={','.join('0' * runs)}", f"algorithm={','.join(algorithms)}", f"problem={problem}"]
        budget = [f"budget.epochs={epochs}", f"budget.observations={math.ceil(4 * epochs)}"]
        run_command(["-m", *cases, *budget, "baseline=none", "tracking=files"], folder)


def read_summaries(folder: Path, kind: str) -> dict[Case, list[dict[str, Any]]]:
    """Return the summaries of the real or the simulated runs in a folder, by case."""
    found: dict[Case, list[dict[str, Any]]] = {
        (algorithm, problem): [] for problem, algorithms in ALGORITHMS.items() for algorithm in algorithms
    }
    for file in sorted(folder.glob("runs/**/summary.json")):
        summary = json.loads(file.read_text())
        if summary["run/kind"] == kind:
            algorithm, _, problem, *_ = json.loads(file.with_name("manifest.json").read_text())["tags"]
            found[algorithm, problem].append(summary)
    return found


def run_twin(real: dict[str, Any], folder: Path) -> dict[str, Any]:
    """Run the twin of a real run, and return the seconds of that command and its notes about the calibration."""
    arguments = [word for word in shlex.split(real["run/twin_command"]) if "=" in word]
    begin_s = time.monotonic()
    lines = run_command(arguments, folder).splitlines()
    notes = [line for line in lines if "calibrat" in line or "measures this machine" in line]
    return {"command_s": round(time.monotonic() - begin_s, 1), "notes": [each for each in notes if " left" not in each]}


def main() -> None:
    """Print one line of JSON."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=5, help="real runs of each case")
    parser.add_argument("--epochs", type=float, default=4.0)
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        run_for_real(folder, given.runs - given.runs // 2, given.epochs)
        twins = {case: run_twin(runs[0], folder) for case, runs in read_summaries(folder, "real").items()}
        run_for_real(folder, given.runs // 2, given.epochs)
        real = read_summaries(folder, "real")
        simulated = read_summaries(folder, "simulated")
    cases = {}
    for case, runs in real.items():
        epochs_s = [run[EPOCH] for run in runs]
        cases[" on ".join(case)] = twins[case] | {
            "error": simulated[case][0][EPOCH] / statistics.median(epochs_s) - 1,
            "real_epoch_s": epochs_s,
            "disturbed_frac": max(run.get("perf/disturbed_frac", 0.0) for run in runs),
        }
    errors = [abs(case["error"]) for case in cases.values()]
    print(json.dumps({"median_error": statistics.median(errors), "worst_error": max(errors), "cases": cases}))


if __name__ == "__main__":
    main()
