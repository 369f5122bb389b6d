"""The error of twins against the medians of five real runs. The target is 7 % in the median, and 20 % at worst.

    python -m experiments.benchmarks.twins [--runs 5] [--keep FOLDER] [CASE ...]

Seven algorithms train `mnist1d`, and two each train the five models of `twin_models.py`. A twin times its step
between its real runs. Runs are shorter than by default, with about as many steps between evaluations, and
have no baselines. An error is the simulated time per epoch over the median of the real ones, minus 1. `by_prices` is
the error of the same twin with the operators' prices alone, as under a named calibration.

On a Xeon (2.0 GHz), single real runs scattered by 10% (`real_spread`). So the error against one run is larger than
the error against the median.

The twins use your stored calibration, however old it is. It needs idle cores, and about ten minutes.
"""

import argparse
import json
import statistics
import sys
import tempfile
from collections.abc import Sequence
from contextlib import redirect_stdout
from dataclasses import replace
from pathlib import Path
from typing import Any

from harness.commands.fidelity.errors import EPOCH
from harness.commands.fidelity.measuring import Runs
from harness.commands.fidelity.suites import Case
from harness.compare.grouping.statistics import spread
from harness.records.accuracy import TWIN
from harness.runner.scaling import Scaling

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


def make_case(name: str) -> Case:
    """Return the settings of a case, without its hardware."""
    problem, algorithm = name.split(":")
    if problem == "mnist1d":
        return Case(algorithm, 0.3, problem, ("target.loss=null",))
    parts = {
        "model": f"{MODULE}.make_{problem}",
        "dataset": f"{MODULE}.make_dataset",
        "loss": "torch.nn.CrossEntropyLoss",
    }
    sizes = ["algorithm.batch_size=64", "problem.minibatch_learning_rate=0.01", "problem.evaluated_samples=256"]
    return Case(
        algorithm, 1.0, "custom", (*(f"++problem.{key}={{_target_:{path}}}" for key, path in parts.items()), *sizes)
    )


def measure_case(case: Case, runs: int, folder: Path) -> dict[str, Any]:
    """Run a case for real and as a twin, and return the twin's errors."""
    real = Runs(case, "cpu", folder / "real", 0)
    for _ in range(runs // 2):
        real.add()
    twins = Runs(case, TWIN, folder / "twins", 0)  # this times the step
    for _ in range(runs - runs // 2):
        real.add()
    twin = twins.add()
    twins.setup = replace(twins.setup, scaling=Scaling())
    priced = twins.add()
    epochs_s = [each[EPOCH] for each in real.summaries]
    return {
        "error": round(twin[EPOCH] / statistics.median(epochs_s) - 1, 3),
        "by_prices": round(priced[EPOCH] / statistics.median(epochs_s) - 1, 3),
        "real_spread": round(spread(epochs_s) or 0.0, 3),
        "warning": twin.get("measured/warning"),
        "disturbed_frac": max(each.get("perf/disturbed_frac", 0.0) for each in real.summaries),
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
    parser.add_argument("--keep", type=Path, help="a folder in which to keep the runs")
    given = parser.parse_args()
    cases = {}
    with tempfile.TemporaryDirectory() as temporary, redirect_stdout(sys.stderr):
        for name in given.cases:
            cases[name] = measure_case(
                make_case(name), given.runs, Path(given.keep or temporary, name.replace(":", "-"))
            )
            print(name, cases[name], flush=True)
    totals = {key: summarize_errors([each[key] for each in cases.values()]) for key in ("error", "by_prices")}
    real_spread = statistics.median(each["real_spread"] for each in cases.values())
    print(json.dumps(totals | {"real_spread": real_spread, "cases": cases}))


if __name__ == "__main__":
    main()
