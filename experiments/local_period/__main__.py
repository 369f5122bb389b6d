"""python -m experiments.local_period: shows how many local steps pay, by bandwidth.

Workers are in lockstep, without jitter, so the network changes the time of a step but not what is learned. Therefore
whole runs measure the steps to the target, and short ones, on each network, the mean seconds of a step. Each period
uses its best learning rate. Whole runs are evaluated only right after the workers have averaged their models, since
the mean of the models in the middle of a period is a model that no worker has.
"""

import math
import sys
from collections.abc import Sequence
from itertools import product
from pathlib import Path

import plotly.graph_objects as go

from experiments.sweeping import SEEDS, Case, Experiment, Figures, Row, choose_best, mean, short, where
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.style import BLUE, GREEN, ORANGE, RED, PlotAxis, bits_per_s

PERIODS = (1, 2, 4, 8, 16, 32, 64, 128)
STEPS = (0.2, 0.4, 0.8)  # learning rates tried; the best of a period counts
BANDWIDTHS = (1.25e9, 1.25e8, 1.25e7, 1.25e6)  # bytes/s of a port
COMMON = ("algorithm=local_sgd", "algorithm.batch_size=8", "hardware.num_workers=8", "hardware.network.latency_s=1e-6")
# A short run has 128 steps, which every period divides. A step takes 64 of the 1,438 training samples.
SHORT = (f"budget.epochs={128 * 64 / 1438}", "budget.observations=1")
WHOLE = ("target.resolution=null",)  # a whole run has no extra evaluations to locate the target
SKEWED = "dirichlet"  # the workers' data differ, so their models drift apart
IID = "partitioned"  # a control, in which the first average of the longest period already meets the target


def make_case(data: str, period: int, rate: float, seed: int) -> Case:
    """Return a whole run, which takes 128 steps and four more periods."""
    steps = 128 + 4 * period
    length = (f"budget.steps={steps}", f"budget.observations={steps // period}")
    settings = (f"data={data}", f"algorithm.period={period}", f"algorithm.learning_rate={rate}", f"seed={seed}")
    labels = {"data": data, "period": period, "learning_rate": rate, "seed": seed}
    return Case(labels, (*COMMON, *WHOLE, *length, *settings), ("train/loss",))


CASES = [
    Case(
        {"bandwidth_bytes_per_s": bandwidth, "period": period},
        (*COMMON, *SHORT, f"algorithm.period={period}", f"hardware.network.bandwidth_bytes_per_s={bandwidth}"),
    )
    for bandwidth, period in product(BANDWIDTHS, PERIODS)
]
CASES += [make_case(SKEWED, period, rate, seed) for period, rate, seed in product(PERIODS, STEPS, SEEDS)]
CASES += [make_case(IID, PERIODS[-1], 0.4, seed) for seed in SEEDS]


def choose_runs(rows: Sequence[Row], period: int, data: str = SKEWED) -> list[Row]:
    """Return the rows of the learning rate that reaches the target in the fewest averages, with the key `averages`."""
    runs = []
    for row in where(rows, data=data, period=period):
        if "stat/steps_to_target" in row:  # it is interpolated between two averages, so round up to the later one
            row = row | {"averages": math.ceil(row["stat/steps_to_target"] / period)}
        runs.append(row)
    return choose_best(runs, "learning_rate", "averages")


def time_s(rows: Sequence[Row], bandwidth: float, period: int) -> float:
    """Return the seconds until the end of the first average that meets the target, as the mean over seeds."""
    (short_run,) = where(rows, bandwidth_bytes_per_s=bandwidth, period=period)
    step_s = short_run["perf/time_per_epoch_s"] * short_run["progress/epoch"] / short_run["progress/update"]
    return mean(choose_runs(rows, period), "averages") * period * step_s


def figures(rows: Sequence[Row]) -> Figures:
    """Return each period's best rate and averages to the target, and the best period and the seconds by bandwidth."""
    best_runs = {str(period): choose_runs(rows, period) for period in PERIODS}
    quoted: Figures = {
        "learning_rate": {period: runs[0]["learning_rate"] for period, runs in best_runs.items()},
        "averages": {period: mean(runs, "averages") for period, runs in best_runs.items()},
        "averages with IID data": {str(PERIODS[-1]): mean(choose_runs(rows, PERIODS[-1], IID), "averages")},
    }
    for bandwidth in BANDWIDTHS:
        seconds = {period: time_s(rows, bandwidth, period) for period in PERIODS}
        best = min(PERIODS, key=lambda period: seconds[period])
        quoted[f"{bandwidth:g} bytes/s"] = {"best": best, **{str(period): value for period, value in seconds.items()}}
    return short(quoted)


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a picture of the seconds to the target by period, with a ring around the best of each bandwidth."""
    curves = []
    for bandwidth, colour in zip(BANDWIDTHS, (BLUE, GREEN, ORANGE, RED), strict=True):
        times_s = [time_s(rows, bandwidth, period) for period in PERIODS]
        best = min(range(len(PERIODS)), key=times_s.__getitem__)
        curves.append(Line(PERIODS, times_s, bits_per_s(bandwidth), colour, marks="filled"))
        curves.append(Line([PERIODS[best]], [times_s[best]], colour=colour, stroke="", marks="ring"))
    period = PlotAxis("steps between two averages (ring: the best)", log=True, ticks=PERIODS)
    return lines(
        curves, period, PlotAxis("virtual s to the target", log=True), "8 workers whose data differ, by bandwidth"
    )


EXPERIMENT = Experiment(Path(__file__).parent, CASES, figures, draw)

if __name__ == "__main__":
    sys.exit(EXPERIMENT.main(sys.argv[1:]))
