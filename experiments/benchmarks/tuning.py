"""Measures how good the answers of `twinclock tune` are: python -m experiments.benchmarks.tuning [PROBLEM ...].

Prints one JSON line. All runs use `all_reduce` on one worker, which learns as several with the same global batch do.

    from_far      tuning starts from a learning rate 100 times too small, and from one 100 times too large. For each
                  answer: its epochs to the target over those of a full grid's best rate, with five fresh seeds
    steps_error   the relative error of the steps that a fit to three tuned batch sizes predicts for another size
    holds         whether that fit is good enough; otherwise `twinclock tune` predicts nothing

The search and the fit were developed on all problems but `svm` and `digits_mlp`, and on a case close to the latter.
The predicted batches lie between the tuned ones. Time is proportional to epochs. The benchmark takes about 10 minutes.

On any processor, `steps_error` is 5% in the median and +11% at worst. The fit does not hold for `least_squares`.
"""

import json
import math
import sys
from dataclasses import replace
from functools import cache, partial
from statistics import geometric_mean, median
from typing import Any

import torch

from harness.commands.tune.cases import Row, rows_of
from harness.commands.tune.executing import run_trial
from harness.compare.grouping.statistics import CONFIDENCE, student
from harness.tuning.critical_batch import fitted
from harness.tuning.learning_rate import point_of, rate_at
from harness.tuning.settings import Tuned, tuned
from harness.tuning.trials import RATE, Trial, driven

PROBLEMS = {
    "least_squares": "problem.samples=2000 problem.features=20 problem.condition=10 target.loss=0.008",
    "logistic_regression": "problem.synthetic_samples=4000 problem.synthetic_features=1000 target.loss=0.3",
    "cnn": "algorithm/optimizer=adam target.loss=1.0",
    "svm": "problem.synthetic_samples=4000 problem.synthetic_features=1000 target.loss=0.4",
    "digits_mlp": "problem.hidden_sizes=[32,32] algorithm/optimizer=adam target.metric=eval/loss target.loss=0.4",
}
FITTED = (8, 32, 128)  # the global batches to which the formula of the critical batch size is fitted
PREDICTED = (16, 64)  # the global batches whose steps it predicts
FAR_BATCH = 32  # the global batch at which tuning starts again from learning rates that are far off
SEEDS = range(5)
GRID = 6  # the grid has this many learning rates on each side of the best, which span a factor of 8


def row_of(name: str, batch: int, *more: str) -> Row:
    """Return the tuner's `Row`, which is one case to tune, for a problem, a global batch and `more` settings."""
    common = "algorithm=all_reduce hardware=sim_ethernet hardware.num_workers=1 tracking=files"
    settings = f"{common} problem={name} {PROBLEMS[name]} algorithm.batch_size={batch}".split()
    rows, _ = rows_of([*settings, *more], keys=[], config_dir=None)
    return rows[0]


def best_of(row: Row, near: Tuned | None = None) -> Tuned:
    """Tune a row, running its trials one after another. The learning rate of `near` is tried first."""
    search = tuned(row.question)  # a generator that yields lists of trials, and is sent their results
    if near is not None and near.time_s < math.inf:
        search = tuned(replace(row.question, rate=near.best.rate), 2 * near.best.epochs)  # the batch has doubled
    return driven(search, lambda trials: list(map(run_trial, trials)))


@cache
def steps_of(name: str, batch: int, rate: float, most_epochs: float) -> list[float]:
    """Return the steps to the target with fresh seeds; one infinite value if a seed misses it."""
    row = row_of(name, batch)
    steps = []
    for seed in SEEDS:
        trial = Trial(row.cheap, ((RATE, rate),), seed, most_epochs)  # `cheap` is the run on quickly simulated hardware
        steps.append(run_trial(trial).epochs / row.question.step_epochs)
        if steps[-1] == math.inf:
            return [math.inf]
    return steps


def measured(name: str) -> dict[str, Any]:
    """Tune a problem for each batch, and return its `from_far`, `holds` and `steps_error`."""
    best: dict[int, Tuned] = {}
    for batch in sorted(FITTED + PREDICTED):
        previous = best[max(best)] if best else None  # the tuning of the next smaller batch
        best[batch] = best_of(row_of(name, batch), near=previous)
    steps = {}  # by batch, each fresh seed's steps to the target with the tuned learning rate
    for batch, tuning in best.items():
        steps[batch] = steps_of(name, batch, tuning.best.rate, most_epochs=5 * tuning.best.epochs)
    reached = [batch for batch in steps if math.inf not in steps[batch]]  # all seeds have reached the target
    fit = fitted({batch: steps[batch] for batch in FITTED if batch in reached}, partial(student, CONFIDENCE))
    errors: list[float] = []
    if fit:
        errors = [fit.steps(batch) / geometric_mean(steps[batch]) - 1 for batch in PREDICTED if batch in reached]

    # Tune again from rates that are far off, and compare the answers with the best of a grid.
    optimum = best[FAR_BATCH].best
    far_starts = [f"{RATE}={optimum.rate * factor}" for factor in (0.01, 100)]
    far_rates = [best_of(row_of(name, FAR_BATCH, start)).best.rate for start in far_starts]
    centre = point_of(optimum.rate)  # the tuner numbers its grid of learning rates with integers
    rates = {*far_rates, *(rate_at(point) for point in range(centre - GRID, centre + GRID + 1))}
    grid = {rate: geometric_mean(steps_of(name, FAR_BATCH, rate, 3 * optimum.epochs)) for rate in rates}
    far = [round(grid[rate] / min(grid.values()), 3) for rate in far_rates]
    return {"from_far": far, "holds": bool(fit and fit.holds), "steps_error": [round(error, 3) for error in errors]}


def main() -> None:
    """Print the figures of the problems that are named, or of all."""
    torch.set_num_threads(1)
    figures = {name: measured(name) for name in sys.argv[1:] or PROBLEMS}
    errors: list[float] = []
    for problem in figures.values():
        if problem["holds"]:
            errors += map(abs, problem["steps_error"])
    worst = max(max(problem["from_far"]) for problem in figures.values())
    print(json.dumps(figures | {"worst_from_far": worst, "median_steps_error": median(errors) if errors else None}))


if __name__ == "__main__":
    main()
