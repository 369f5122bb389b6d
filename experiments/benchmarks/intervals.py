"""Measures how often the interval of a single run's speedup holds the mean of eight seeds.

    python -m experiments.benchmarks.intervals [mnist1d] [cnn] [digits_mlp] [least_squares] [seeds=8] [problem.path=...]

Three algorithms and their baseline train to the problem's target with each seed, on two simulated workers. For each
problem, the result has:

    speedup_held, efficiency_held   the fraction of the runs whose interval holds the geometric mean of their algorithm
    margin                          the median of the interval's upper end / the speedup - 1
    won, contradicted               of the pairs of single runs with equal seeds: the fraction that has a winner, and
                                    the fraction whose winner is the slower one in the mean of all seeds

Any other argument with `=` is a setting for all runs.
"""

import json
import sys
from collections.abc import Mapping, Sequence
from itertools import permutations
from statistics import fmean, geometric_mean, median

from experiments.benchmarks.speedups import set_up_run, train_setup
from harness.compare.verdict.judge import Times, judge
from harness.records.baselines import Reference
from harness.records.metrics import Summary
from harness.records.noise import Noise
from harness.records.speedup import Speedup
from harness.runner.baselines.setups import make_baseline

PROBLEMS = ("mnist1d", "cnn", "digits_mlp", "least_squares")
ALGORITHMS = ("all_reduce", "gossip", "local_sgd")
COMMON = ("hardware=sim_ethernet", "hardware.num_workers=2", "budget.epochs=64")
SPEEDUP = "speedup/time_to_target"
TIME = "target/time_s"


def train_seeds(overrides: Sequence[str], num_seeds: int) -> dict[str, list[Summary]]:
    """Return each algorithm's summaries with their speedups, in the order of the seeds."""
    summaries: dict[str, list[Summary]] = {name: [] for name in ALGORITHMS}
    for seed in range(num_seeds):
        setups = {name: set_up_run(f"algorithm={name}", *COMMON, *overrides, f"seed={seed}") for name in ALGORITHMS}
        baseline = Reference(rows=[], summary=train_setup(make_baseline(setups[ALGORITHMS[0]])))
        for name, setup in setups.items():
            summary = train_setup(setup)
            summary |= Speedup(Reference(rows=[], summary=summary), baseline).summarize()
            if SPEEDUP not in summary:
                raise SystemExit(f"{name} or its baseline missed the target with {' '.join(overrides)} seed={seed}")
            summaries[name].append(summary)
    return summaries


def measure_coverage(summaries: Mapping[str, Sequence[Summary]], key: str) -> float:
    """Return the fraction of the runs whose interval of a key holds the mean of their algorithm's runs."""
    holds = []
    for runs in summaries.values():
        mean = geometric_mean(run[key] for run in runs)
        holds += [run[f"{key}_low"] <= mean <= run[f"{key}_high"] for run in runs]
    return fmean(holds)


def count_winners(summaries: Mapping[str, Sequence[Summary]]) -> dict[str, float]:
    """Return the fractions of the pairs of single runs that have a winner, and that have the wrong one."""
    mean_times_s = {name: geometric_mean(run[TIME] for run in runs) for name, runs in summaries.items()}
    num_pairs = 0.0
    num_won = 0
    num_contradicted = 0
    for first, second in permutations(summaries, 2):
        for pair in zip(summaries[first], summaries[second], strict=True):  # the two runs with the same seed
            num_pairs += 0.5  # each pair comes in both orders, since `wins` only tells whether the first run wins
            times = [Times(by_seed={0: [run[TIME]]}, needs_seeds=True, noise=Noise.from_target(run)) for run in pair]
            if judge(*times).wins:
                num_won += 1
                if mean_times_s[first] > mean_times_s[second]:
                    num_contradicted += 1
    return {"won": num_won / num_pairs, "contradicted": num_contradicted / num_pairs}


def measure_problem(overrides: Sequence[str], num_seeds: int) -> dict[str, float]:
    """Return the figures of one problem."""
    summaries = train_seeds(overrides, num_seeds)
    margins = []
    for runs in summaries.values():
        margins += [run[f"{SPEEDUP}_high"] / run[SPEEDUP] - 1 for run in runs]
    figures = {"speedup_held": measure_coverage(summaries, SPEEDUP)}
    figures["efficiency_held"] = measure_coverage(summaries, "stat/efficiency_ratio")
    figures |= {"margin": median(margins), **count_winners(summaries)}
    return {name: round(figure, 2) for name, figure in figures.items()}


def main() -> None:
    """Print one JSON line."""
    num_seeds = 8
    problems = []
    settings = []
    for argument in sys.argv[1:]:
        if argument.startswith("seeds="):
            num_seeds = int(argument.removeprefix("seeds="))
        elif "=" in argument:
            settings.append(argument)
        else:
            problems.append(argument)
    results = {name: measure_problem([f"problem={name}", *settings], num_seeds) for name in problems or PROBLEMS}
    print(json.dumps({"benchmark": "intervals", "seeds": num_seeds, **results}))


if __name__ == "__main__":
    main()
