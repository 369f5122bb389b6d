"""How good the answers of `twinclock tune` are: python -m experiments.benchmarks.tuning [PROBLEM ...].

Prints one JSON line. For each problem, with all_reduce on simulated workers:

    from_far        the epochs of the learning rate found from 100 times too small and too large, over those of the best
                    of a full grid; both with fresh seeds. Time is proportional to epochs here.
    steps_error     predicted steps / steps of a tuning for that number of workers - 1
"""

import json
import math
import sys
from pathlib import Path
from statistics import geometric_mean, median
from tempfile import TemporaryDirectory

import torch

import twinclock
from harness.commands.tune.cases import rows_of
from harness.commands.tune.executing import run_trial
from harness.tuning.learning_rate import point_of, rate_at
from harness.tuning.settings import tuned
from harness.tuning.trials import RATE, Trial, driven

PROBLEMS = {  # the search was developed on digits_mlp with SGD, which is not among these
    "least_squares": "problem.samples=2000 problem.features=20 problem.condition=10 target.loss=0.008",
    "logistic_regression": "problem.synthetic_samples=4000 problem.synthetic_features=1000 target.loss=0.3",
    "cnn": "algorithm/optimizer=adam target.loss=1.0",
}
COMMON = ("algorithm=all_reduce", "hardware=sim_ethernet", "algorithm.batch_size=8", "tracking=files")
SEEDS = range(5)
GRID = 6  # points on each side of the best: a factor of 8


def from_far(settings: list[str], best_rate: float) -> list[float]:
    """Return the epochs that each of the two searches leads to, over the fewest of the grid."""
    found = []
    for factor in (0.01, 100):
        (row,), _ = rows_of([*settings, "hardware.num_workers=4", f"{RATE}={best_rate * factor}"], [], None)
        found.append(driven(tuned(row.question), lambda trials: [*map(run_trial, trials)]).best)

    def epochs(rate: float) -> float:
        runs = []
        for seed in SEEDS:
            runs.append(run_trial(Trial(row.cheap, ((RATE, rate),), seed, 3 * found[0].epochs)).epochs)
            if runs[-1] == math.inf:
                return math.inf
        return geometric_mean(runs)

    rates = {rate_at(point_of(best_rate) + offset) for offset in range(-GRID, GRID + 1)} | {each.rate for each in found}
    grid = {rate: epochs(rate) for rate in rates}
    return [round(grid[each.rate] / min(grid.values()), 3) for each in found]


def measured(settings: list[str]) -> dict[str, list[float]]:
    """Return both figures of a problem."""
    with TemporaryDirectory() as folder:
        entries = twinclock.tune(*settings, "hardware.num_workers=1,4,16", f"runs_dir={folder}", quiet=True)
        (path,) = Path(folder).glob("tunings/*/results.json")
        predicted = [each for fit in json.loads(path.read_text("utf-8"))["scaling"] for each in fit["predictions"]]
        others = twinclock.tune(*settings, "hardware.num_workers=2,8", f"runs_dir={folder}", quiet=True)
    steps = {each["num_workers"]: each["steps_to_target"] for each in others}
    errors = [
        each["steps_to_target"] / steps[each["num_workers"]] - 1 for each in predicted if each["num_workers"] in steps
    ]
    (rate,) = (each["learning_rate"] for each in entries if each["num_workers"] == 4)
    return {"from_far": from_far(settings, rate), "steps_error": [round(each, 3) for each in errors]}


def main() -> None:
    """Print the figures of the problems that are named, or of all."""
    torch.set_num_threads(1)
    found = {name: measured([*COMMON, f"problem={name}", *PROBLEMS[name].split()]) for name in sys.argv[1:] or PROBLEMS}
    errors = [abs(error) for each in found.values() for error in each["steps_error"]]
    worst = max(ratio for each in found.values() for ratio in each["from_far"])
    print(json.dumps(found | {"worst_from_far": worst, "median_steps_error": median(errors) if errors else None}))


if __name__ == "__main__":
    main()
