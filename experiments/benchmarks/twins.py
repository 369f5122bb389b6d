"""The error of twins against the medians of five real runs. The target is 7 % in the median, and 20 % at worst.

    python -m experiments.benchmarks.twins [--runs 5] [--cache FOLDER] [CASE ...]

Seven algorithms train `mnist1d`, and two each train the five models of `twin_models.py`. A case is one sweep, with the
twin in the middle of the real runs. Runs are shorter than by default, with about as many steps between evaluations, and
have no baselines. An error is the simulated time per epoch over the median of the real ones, minus 1. `by_prices` is
the error of the same twin with the operators' prices alone, as under a named calibration.

The twins use your stored calibration, however old it is. It needs idle cores, and about fifteen minutes.
"""

import argparse
import json
import os
import shlex
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from harness.compare.statistics import spread
from harness.records.stored_calibration import VARIABLE
from harness.terminal.commands import ROOT

EPOCH = "perf/time_per_epoch_s"
FAMILIES = ("all_reduce", "hogwild", "parameter_server", "gossip", "federated", "pipeline", "fsdp")
MODELS = {  # the algorithms that train each model
    "conv1d": ("all_reduce", "pipeline"),
    "wide_mlp": ("all_reduce", "parameter_server"),
    "lstm": ("all_reduce", "hogwild"),
    "transformer": ("all_reduce", "fsdp"),
    "conv2d": ("all_reduce", "gossip"),
}
CASES = [f"mnist1d:{each}" for each in FAMILIES] + [f"{model}:{each}" for model in MODELS for each in MODELS[model]]
MODULE = "experiments.benchmarks.twin_models"


def run_command(arguments: Sequence[str], folder: Path, variables: Mapping[str, str] | None = None) -> str:
    """Run `run.py` in a folder, by default with a cache of its own there, and return what it prints."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(VARIABLE)}
    environment |= {"XDG_CACHE_HOME": str(folder / "cache")} if variables is None else variables
    command = [sys.executable, str(ROOT / "run.py"), *arguments]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{shlex.join(command)} has failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def list_settings(case: str) -> list[str]:
    """Return the settings of a case, without its hardware."""
    problem, algorithm = case.split(":")
    common = [f"algorithm={algorithm}", "baseline=none", "tracking=files", "budget.observations=10", "target.loss=null"]
    if problem == "mnist1d":
        return [*common, "problem=mnist1d", "budget.epochs=0.5"]
    parts = [
        f"problem.model={{_target_:{MODULE}.make_{problem}}}",
        f"problem.dataset={{_target_:{MODULE}.make_dataset}}",
    ]
    parts += ["problem.loss={_target_:torch.nn.CrossEntropyLoss}", "problem.evaluated_samples=256"]
    sizes = ["problem.minibatch_size=64", "problem.minibatch_learning_rate=0.01", "budget.epochs=1.5"]
    return [*common, "problem=custom", *(f"++{each}" for each in parts), *sizes]


def measure_case(case: str, runs: int, variables: Mapping[str, str]) -> dict[str, Any]:
    """Run a case for real and as a twin, and return the twin's errors."""
    hardware = ["cpu"] * (runs // 2) + ["sim_here"] + ["cpu"] * (runs - runs // 2)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        sweep = ["-m", *list_settings(case), f"hardware={','.join(hardware)}", "hydra.sweep.dir=sweep"]
        run_command(sweep, folder, variables)
        named = {**variables, VARIABLE: str(folder / "sweep" / "calibration.yaml")}
        run_command([*list_settings(case), "hardware=sim_here", "hydra.run.dir=priced"], folder, named)
        summaries = [json.loads(each.read_text()) for each in sorted(folder.glob("sweep/*/summary.json"))]
        priced = json.loads((folder / "priced" / "summary.json").read_text())
    (twin,) = (each for each in summaries if each["run/kind"] == "simulated")
    real = [each for each in summaries if each is not twin]
    epochs_s = [each[EPOCH] for each in real]
    return {
        "error": round(twin[EPOCH] / statistics.median(epochs_s) - 1, 3),
        "by_prices": round(priced[EPOCH] / statistics.median(epochs_s) - 1, 3),
        "real_spread": round(spread(epochs_s) or 0.0, 3),
        "compute_factor": twin.get("measured/compute_factor"),
        "warning": twin.get("measured/warning"),
        "disturbed_frac": max(each.get("perf/disturbed_frac", 0.0) for each in real),
    }


def summarize_errors(errors: Sequence[float]) -> dict[str, float]:
    """Return the typical and the worst error, and how many twins are too fast."""
    typical = statistics.median(map(abs, errors))
    return {"median": typical, "worst": max(errors, key=abs), "too_fast": sum(each < 0 for each in errors)}


def main() -> None:
    """Print one line of JSON."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="*", default=CASES, metavar="CASE", help="problem:algorithm (default: all)")
    parser.add_argument("--runs", type=int, default=5, help="real runs of each case")
    parser.add_argument("--cache", type=Path, help="another cache than yours; an empty one gets a new calibration")
    given = parser.parse_args()
    variables = {"XDG_CACHE_HOME": str(given.cache.absolute())} if given.cache else {}
    cases = {}
    for case in given.cases:
        cases[case] = measure_case(case, given.runs, variables)
        print(case, cases[case], file=sys.stderr)
    totals = {key: summarize_errors([each[key] for each in cases.values()]) for key in ("error", "by_prices")}
    real_spread = statistics.median(each["real_spread"] for each in cases.values())
    print(json.dumps(totals | {"real_spread": real_spread, "cases": cases}))


if __name__ == "__main__":
    main()
