"""Measures whether the defaults reach the target of `mnist1d` on 2 to 64 workers, and what `experiment=scaling` gains.

    python -m experiments.benchmarks.defaults [table] [scaling] [algorithms=gossip,fsdp] [workers=2,14,64] [seeds=0]
    python -m experiments.benchmarks.defaults first_runs [clocks=real,simulated] [algorithms=gossip,fsdp] [seeds=0,1,2]

`table` has one algorithm of each family that can take 64 workers, and local SGD. A figure is the fraction of the
default budget after which the target was reached, or null if it was missed; with several seeds, the worst one. The runs
are simulated. One with 64 workers takes about five minutes. With one seed, all seven algorithms reached the target on
2, 14 and 64 workers within 45 to 80% of their default budgets.

`first_runs` types the two words that name an algorithm of each family and its hardware, real and simulated, and the
seed. Each command has a new `runs_dir`, so its seconds include the imports and the baseline. The
result has the speedups of the seeds, their median, and the longest command. Kernels are compiled by the first run.
On `mnist1d`, batches of 96, 192 and 384 samples need 1.05, 1.23 and 1.79 epochs to the target, in the mean of three
seeds. Two simulated stages have 0.86x the throughput of one worker with two micro-batches of 48 samples, and 1.06x with
two of 96. So no layout lets a pipeline gain, and the default keeps the batch small.

`scaling` gives the virtual speedups of `all_reduce` on 64 workers for the seeds 101 to 103, and their median. The
recipe was not chosen with these seeds.
"""

import itertools
import json
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from experiments.benchmarks.speedups import train_setup
from harness.runner.baselines.setups import make_baseline
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.setup import Setup
from harness.settings.composing import composed

USUAL = {
    "algorithms": "all_reduce,local_sgd,hogwild,parameter_server,gossip,federated,fsdp",
    "workers": "2,14,64",
    "seeds": "0",
    "clocks": "real,simulated",
}
FAMILIES = ["hogwild", "parameter_server", "gossip", "federated", "pipeline", "fsdp"]
RUN_PY = Path(__file__).parents[2] / "run.py"
FRESH_SEEDS = (101, 102, 103)


def set_up_run(*overrides: str) -> Setup:
    """Return the checked setup of a run without a record."""
    return check_setup(build_setup(composed(["tracking=none", "budget.observations=1", *overrides], as_hydra=True)))[0]


def measure_budget_used(algorithm: str, num_workers: int, seeds: list[str]) -> float | None:
    """Return the largest fraction of the default budget that a seed needs for the target; None if one misses it."""
    command = [f"algorithm={algorithm}", "problem=mnist1d", f"hardware.num_workers={num_workers}"]
    # With a fixed time per sample, Hogwild's gradients would not be stale.
    command += ["hardware=sim_epyc"] if algorithm == "hogwild" else ["hardware=sim_ethernet", "hardware/compute=fixed"]
    default_epochs = set_up_run(*command).epochs
    fractions = []
    for seed in seeds:
        # To save time, the run stops at the target. The learning rate is constant, so this changes no earlier step.
        setup = set_up_run(*command, f"seed={seed}", f"budget.epochs={default_epochs}", "budget.until_target=true")
        summary = train_setup(setup)
        if not summary["target/reached"]:
            return None
        fractions.append(summary["stat/epochs_to_target"] / default_epochs)
    return round(max(fractions), 2)


def measure_table(algorithms: list[str], workers: list[str], seeds: list[str]) -> dict[str, dict[str, float | None]]:
    """Return the used fractions of the budget by algorithm and number of workers."""
    table: dict[str, dict[str, float | None]] = {}
    for algorithm in algorithms:
        table[algorithm] = {}
        for count in workers:
            table[algorithm][count] = measure_budget_used(algorithm, int(count), seeds)
            print(f"{algorithm} on {count} workers: {table[algorithm][count]}", file=sys.stderr)
    return table


def measure_scaling() -> dict[str, object]:
    """Return the speedups to the target; 0 for a run that misses it."""
    speedups = []
    for seed in FRESH_SEEDS:
        setup = set_up_run("experiment=scaling", "algorithm=all_reduce", "hardware.num_workers=64", f"seed={seed}")
        baseline_s = train_setup(make_baseline(setup))["target/time_s"]
        speedups.append(round(baseline_s / train_setup(setup).get("target/time_s", float("inf")), 1))
    return {"speedups": speedups, "median": statistics.median(speedups)}


def time_first_run(settings: list[str]) -> tuple[float, float]:
    """Return a command's speedup to the target, which is 0 if it misses it, and the seconds that the command takes."""
    with tempfile.TemporaryDirectory() as folder:
        begin_s = time.perf_counter()
        subprocess.run([sys.executable, RUN_PY, *settings], cwd=folder, check=True, capture_output=True)
        command_s = time.perf_counter() - begin_s
        (path,) = Path(folder).glob("runs/20*/*/summary.json")
        return json.loads(path.read_text()).get("speedup/time_to_target", 0.0), command_s


def measure_first_runs(algorithms: list[str], clocks: list[str], seeds: list[str]) -> dict[str, dict[str, object]]:
    """Return the speedups and the longest duration of each command of two words."""
    table: dict[str, dict[str, object]] = {}
    for algorithm, clock in itertools.product(algorithms, clocks):
        hardware = "numa2"
        if clock == "simulated":
            hardware = "sim_numa2" if algorithm == "hogwild" else "sim_ethernet"
        settings = [f"algorithm={algorithm}", f"hardware={hardware}"]
        speedups = []
        longest_s = 0.0
        for seed in seeds:
            speedup, command_s = time_first_run([*settings, f"seed={seed}"])
            speedups.append(round(speedup, 2))
            longest_s = max(longest_s, command_s)
        row = {"speedups": speedups, "median": statistics.median(speedups), "longest_s": round(longest_s)}
        table[" ".join(settings)] = row
        print(*settings, row, file=sys.stderr)
    return table


def main() -> None:
    """Print one JSON line."""
    options = dict(argument.split("=") for argument in sys.argv[1:] if "=" in argument)
    lists = {name: values.split(",") for name, values in (USUAL | options).items()}  # `USUAL` has the defaults
    parts = [argument for argument in sys.argv[1:] if "=" not in argument] or ["table", "scaling"]
    result: dict[str, object] = {"benchmark": "defaults"}
    if "table" in parts:
        result["table"] = measure_table(lists["algorithms"], lists["workers"], lists["seeds"])
    if "scaling" in parts:
        result["scaling"] = measure_scaling()
    if "first_runs" in parts:
        families = lists["algorithms"] if "algorithms" in options else FAMILIES
        result["first_runs"] = measure_first_runs(families, lists["clocks"], lists["seeds"])
    print(json.dumps(result))


if __name__ == "__main__":
    main()
