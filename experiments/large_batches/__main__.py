"""python -m experiments.large_batches: one step with a large batch, or several local steps, between two messages."""

import math
import sys
from collections.abc import Sequence
from pathlib import Path

import plotly.graph_objects as go

from experiments.sweeping import SEEDS, TO_TARGET, Case, Experiment, Figures, Row, mean, short
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.style import BLUE, GREEN, PlotAxis

WORKERS, BATCH = 8, 8
COMMON = (f"hardware.num_workers={WORKERS}", *TO_TARGET)
PERIODS = (1, 2, 4, 8, 16)  # batches of a worker between two messages
STEPS = {"all-reduce": (0.4, 0.8, 1.13, 1.6), "local SGD": (0.4, 0.8)}  # learning rates tried; the best one counts
METHODS = {  # the settings of each method, given the period
    "all-reduce": lambda period: (
        "algorithm=all_reduce",
        f"algorithm.batch_size={BATCH * period}",
        f"budget.epochs={4 + 2 * period}",
    ),
    "local SGD": lambda period: (
        "algorithm=local_sgd",
        f"algorithm.batch_size={BATCH}",
        f"algorithm.period={period}",
        "budget.epochs=6",
    ),
}
CASES = [
    Case(
        {"method": method, "period": period, "learning_rate": rate, "seed": seed},
        (*settings(period), *COMMON, f"algorithm.learning_rate={rate}", f"seed={seed}"),
    )
    for method, settings in METHODS.items()
    for period in PERIODS
    for rate in STEPS[method]
    for seed in SEEDS
]


def best(rows: Sequence[Row], method: str, period: int) -> tuple[float, float]:
    """Return the fewest epochs to the target, as the mean over seeds, and the learning rate that achieves them."""
    labels = {"method": method, "period": period}
    epochs_by_rate = {rate: mean(rows, "stat/epochs_to_target", **labels, learning_rate=rate) for rate in STEPS[method]}
    reached = {rate: epochs for rate, epochs in epochs_by_rate.items() if not math.isnan(epochs)}
    return min((epochs, rate) for rate, epochs in reached.items())


def efficiency(rows: Sequence[Row], method: str, period: int) -> float:
    """Return the epochs to the target of all-reduce with the period 1, divided by those of this method and period."""
    baseline_epochs, _ = best(rows, "all-reduce", period=1)
    epochs, _ = best(rows, method, period)
    return baseline_epochs / epochs


def figures(rows: Sequence[Row]) -> Figures:
    """Return the epochs and learning rate by method and period, and the efficiencies."""
    quoted: Figures = {}
    for method in METHODS:
        quoted[method] = {}
        for period in PERIODS:
            epochs, rate = best(rows, method, period)
            ratio = efficiency(rows, method, period)
            quoted[method][str(period)] = {"epochs": epochs, "learning_rate": rate, "efficiency": ratio}
    return short(quoted)


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a picture of the statistical efficiency, by the samples of all workers between two messages."""
    samples = [WORKERS * BATCH * period for period in PERIODS]
    curves = []
    for method, colour in zip(METHODS, (BLUE, GREEN), strict=True):
        efficiencies = [efficiency(rows, method, period) for period in PERIODS]
        curves.append(Line(samples, efficiencies, method, colour, marks="filled"))
    x = PlotAxis("samples of all 8 workers between two messages", log=True, ticks=samples)
    y = PlotAxis("statistical efficiency", limits=(0, 1.05))
    return lines(curves, x, y, "1 is all-reduce with batches of 64")


EXPERIMENT = Experiment(Path(__file__).parent, CASES, figures, draw)

if __name__ == "__main__":
    sys.exit(EXPERIMENT.main(sys.argv[1:]))
