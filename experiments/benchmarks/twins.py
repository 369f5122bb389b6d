"""The error of twins against the medians of five real runs. The target is 7 % in the median, and 20 % at worst.

    python -m experiments.benchmarks.twins [--runs 5] [--keep FOLDER] [CASE ...]

Seven algorithms train `mnist1d`, and two each train the five models of `twin_models.py`. A twin times its step
between its real runs. Runs are shorter than by default, with about as many steps between evaluations. An `error` is
the simulated time per epoch over the median of the real ones, minus 1. `by_prices` is the error of the same twin with
the operators' prices alone, as under a named calibration.

Each run is followed by its sequential baseline. `speedup_error` and `speedup_by_prices` are the errors in the
throughput speedup over that baseline. Synchronous twins take the same steps, so their speedup to a target has the
same error. Twins with a `warning` count here, although a comparison leaves them out.

Single real runs scatter by `real_spread`. So the error against one run is larger than the error against the median.

The twins use your stored calibration, however old it is. It needs idle cores, and about twenty minutes.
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
from harness.runner.baselines.setups import make_baseline
from harness.runner.scaling import Scaling

FAMILIES = ("all_reduce", "hogwild", "parameter_server", "gossip", "federated", "pipeline", "fsdp")
MODELS = {  # the algorithms that train each model
    "conv1d": ("all_reduce", "pipeline"),
    "wide_mlp": ("all_reduce", "parameter_server"),
    "lstm": ("all_reduce", "hogwild"),
    "transformer": ("all_reduce", "fsdp"),
    "conv2d": ("all_reduce", "gossip"),
}
CASES = [f"mnist1d:{algorithm}" for algorithm in FAMILIES]
CASES += [f"{model}:{algorithm}" for model in MODELS for algorithm in MODELS[model]]
ERRORS = ("error", "speedup_error", "by_prices", "speedup_by_prices")
MODULE = "experiments.benchmarks.twin_models"


def make_case(name: str) -> Case:
    """Return the settings of the case named "problem:algorithm", without its hardware."""
    problem, algorithm = name.split(":")
    if problem == "mnist1d":
        return Case(algorithm, epochs=0.3, problem=problem, settings=("target.loss=null",))
    parts = {
        "model": f"{MODULE}.make_{problem}",
        "dataset": f"{MODULE}.make_dataset",
        "loss": "torch.nn.CrossEntropyLoss",
    }
    sizes = ["algorithm.batch_size=64", "problem.minibatch_learning_rate=0.01", "problem.evaluated_samples=256"]
    targets = [f"++problem.{key}={{_target_:{path}}}" for key, path in parts.items()]
    return Case(algorithm, epochs=1.0, problem="custom", settings=(*targets, *sizes))


def time_epochs(runs: Runs) -> tuple[float, float]:
    """Run a case and then its sequential baseline, and return the seconds of an epoch in both."""
    setup = replace(runs.setup, settings=replace(runs.setup.settings, baseline="none"))
    runs.setup = setup
    epoch_s = runs.add()[EPOCH]  # `add` runs `runs.setup` once more, and returns the summary
    runs.setup = make_baseline(setup)
    baseline_s = runs.add()[EPOCH]
    runs.setup = setup
    return epoch_s, baseline_s


def measure_case(case: Case, runs: int, folder: Path) -> dict[str, Any]:
    """Run a case for real, and as a twin, which simulates it on a model of this machine. Return the twin's errors."""
    real = Runs(case, "cpu", folder / "real", number=0)
    pairs_s = [time_epochs(real) for _ in range(runs // 2)]  # each pair is (the case's epoch, its baseline's epoch)
    # Building a twin times real steps of the case and its baseline. That happens between the real runs, so that both
    # see the machine in a similar state.
    with_baseline = replace(case, settings=(*case.settings, "baseline=auto"))
    twins = Runs(with_baseline, TWIN, folder / "twins", number=0)
    pairs_s += [time_epochs(real) for _ in range(runs - runs // 2)]
    twin_s, twin_baseline_s = time_epochs(twins)
    # Simulate again without those timed steps, so that only the calibrated costs ("prices") of the operators count.
    twins.setup = replace(twins.setup, scaling=Scaling())
    priced_s, priced_baseline_s = time_epochs(twins)
    epochs_s = [epoch_s for epoch_s, _ in pairs_s]
    speedups = [baseline_s / epoch_s for epoch_s, baseline_s in pairs_s]
    real_s = statistics.median(epochs_s)
    real_speedup = statistics.median(speedups)
    return {
        "error": round(twin_s / real_s - 1, 3),
        "speedup_error": round(twin_baseline_s / twin_s / real_speedup - 1, 3),
        "by_prices": round(priced_s / real_s - 1, 3),
        "speedup_by_prices": round(priced_baseline_s / priced_s / real_speedup - 1, 3),
        "real_speedup": round(real_speedup, 3),
        "real_spread": round(spread(epochs_s) or 0.0, 3),
        "real_speedup_spread": round(spread(speedups) or 0.0, 3),
        "warning": twins.summaries[0].get("measured/warning"),
        "disturbed_frac": max(summary.get("perf/disturbed_frac", 0.0) for summary in real.summaries),
    }


def summarize_errors(errors: Sequence[float]) -> dict[str, float]:
    """Return the typical and the worst error, and how many are negative: too short a time, or too small a speedup."""
    typical = statistics.median(map(abs, errors))
    return {"median": typical, "worst": max(errors, key=abs), "negative": sum(error < 0 for error in errors)}


def main() -> None:
    """Print one line of JSON."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="*", default=CASES, metavar="CASE", help="problem:algorithm (default: all)")
    parser.add_argument("--runs", type=int, default=5, help="real runs of each case")
    parser.add_argument("--keep", type=Path, help="a folder in which to keep the runs")
    options = parser.parse_args()
    cases = {}
    with tempfile.TemporaryDirectory() as temporary, redirect_stdout(sys.stderr):
        for name in options.cases:
            folder = Path(options.keep or temporary, name.replace(":", "-"))
            cases[name] = measure_case(make_case(name), options.runs, folder)
            print(name, cases[name], flush=True)
    totals: dict[str, Any] = {}
    for key in ERRORS:
        totals[key] = summarize_errors([result[key] for result in cases.values()])
    for key in ("real_spread", "real_speedup_spread"):
        totals[key] = statistics.median(result[key] for result in cases.values())
    print(json.dumps(totals | {"cases": cases}))


if __name__ == "__main__":
    main()
