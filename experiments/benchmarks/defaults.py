"""Measures whether the defaults reach the target of `mnist1d` on 2 to 64 workers, and what `experiment=scaling` gains.

    python -m experiments.benchmarks.defaults [table] [scaling] [algorithms=gossip,fsdp] [workers=2,14,64] [seeds=0]
    python -m experiments.benchmarks.defaults first_runs [algorithms=gossip,fsdp] [hardware=sim_numa2]

`table` has one algorithm of each family that can take 64 workers, and local SGD. A figure is the fraction of the
default budget after which the target was reached, or null if it was missed; with several seeds, the worst one. The runs
are simulated. One with 64 workers takes about five minutes. With one seed, all seven algorithms reached the target on
2, 14 and 64 workers within 45 to 80% of their default budgets.

`first_runs` gives each algorithm's virtual speedup to the target on its default problem, and on the problem that a slow
run names in `twinclock show`. With seed 0, they are:

    algorithm   hardware       default   other problem
    hogwild     sim_numa2      0.30      2.1
    svrg        sim_numa2      0.27      none
    ddp         sim_ethernet   0.28      1.78
    ddp         sim_wan        < 0.001   0.008, so runs that are this slow name no other problem
    pipeline    sim_dgx        0.19      none
    ddp         sim_dgx        6.7       1.5, so runs on GPUs name no other problem

`scaling` gives the virtual speedups of `all_reduce` on 64 workers for the seeds 101 to 103, and their median. The
recipe was not chosen with these seeds.
"""

import itertools
import json
import math
import statistics
import sys

from experiments.benchmarks.speedups import train_setup
from harness.runner.advice.better_problem import choose_better_problem
from harness.runner.baselines.origin import run_key
from harness.runner.baselines.setups import make_baseline
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.setup import Setup
from harness.settings.composing import composed

USUAL = {
    "algorithms": "all_reduce,local_sgd,hogwild,parameter_server,gossip,federated,fsdp",
    "workers": "2,14,64",
    "seeds": "0",
    "hardware": "sim_numa2",
}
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


def measure_speedup(overrides: list[str], baseline_times_s: dict[str, float]) -> float:
    """Return the speedup to the target within the default budget; 0 for a run that misses it.

    `baseline_times_s` caches the baselines' times by `run_key`, so that runs with the same baseline train it once.
    """
    default_epochs = set_up_run(*overrides).epochs
    setup = set_up_run(*overrides, f"budget.epochs={default_epochs}", "budget.until_target=true")
    baseline = make_baseline(setup)
    key = run_key(baseline)
    if key not in baseline_times_s:
        baseline_times_s[key] = train_setup(baseline).get("target/time_s", math.nan)
    return round(baseline_times_s[key] / train_setup(setup).get("target/time_s", math.inf), 3)


def measure_first_runs(algorithms: list[str], machines: list[str]) -> dict[str, dict[str, float]]:
    """Return each algorithm's speedup on each machine: on its default problem, and on the one advised instead."""
    table = {}
    baseline_times_s: dict[str, float] = {}
    for algorithm, hardware in itertools.product(algorithms, machines):
        settings = [f"algorithm={algorithm}", f"hardware={hardware}"]
        advice = choose_better_problem(set_up_run(*settings))
        row = {"default": measure_speedup(settings, baseline_times_s)}
        if advice:
            better_problem, _reason = advice
            row[better_problem] = measure_speedup([*settings, better_problem], baseline_times_s)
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
        result["first_runs"] = measure_first_runs(lists["algorithms"], lists["hardware"])
    print(json.dumps(result))


if __name__ == "__main__":
    main()
