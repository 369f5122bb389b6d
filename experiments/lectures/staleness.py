"""Staleness: the more workers push gradients without waiting, the older these are, and the lower the learning rate.

An asynchronous server applies each gradient as it arrives (Dean et al., NIPS 2012). With P workers, it has made about
P - 1 other updates since the weights for that gradient were read. Old gradients overshoot, so the best learning rate
falls as P grows. Each number of workers has the best of four learning rates. The runs with rates that are too high
miss the target, and are not drawn.
"""

from collections.abc import Sequence
from itertools import cycle
from typing import NamedTuple

import plotly.graph_objects as go

from experiments.lectures.lecture import Lecture, Row, by, format_time, name_clock, where
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.panels import side_by_side
from harness.compare.plots.style import BLUE, COLOURS, GREY, PlotAxis

WORKERS = "run/num_workers"
RATE = "algorithm.learning_rate"
STALENESS = "async/staleness_mean"
EPOCHS = "stat/epochs_to_target"
TIME = "target/time_s"


class Best(NamedTuple):
    """The best learning rate of a number of workers, with the means of its runs."""

    rate: float
    staleness: float
    epochs: float
    time_s: float
    samples_per_s: float


def best(rows: Sequence[Row]) -> dict[int, Best]:
    """Return the fastest learning rate by workers. Workers that reached the target with none are left out."""
    by_workers = {}
    for workers in sorted({row[WORKERS] for row in rows}):
        runs = where(rows, WORKERS, workers)
        if times_s := by(runs, RATE, TIME):
            rate = min(times_s, key=times_s.__getitem__)
            means = (by(runs, RATE, key).get(rate, 0.0) for key in (STALENESS, EPOCHS, TIME, "perf/samples_per_s"))
            by_workers[workers] = Best(rate, *means)
    return by_workers


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return the epochs to the target over the learning rate, and both speedups over the workers."""
    by_workers = best(rows)
    curves = []
    for (workers, optimum), colour in zip(by_workers.items(), cycle(COLOURS)):
        epochs = dict(sorted(by(where(rows, WORKERS, workers), RATE, EPOCHS).items()))
        name = f"staleness {optimum.staleness:.0f}"
        curves.append(Line(list(epochs), list(epochs.values()), name, colour, marks="filled"))
    tuned = list(by_workers.values())
    throughput = [optimum.samples_per_s / tuned[0].samples_per_s for optimum in tuned]
    to_target = [tuned[0].time_s / optimum.time_s for optimum in tuned]
    speedups = [
        Line(list(by_workers), throughput, "samples per second", GREY, marks="filled"),
        Line(list(by_workers), to_target, "time to the target", BLUE, marks="filled"),
    ]
    rate_axis = PlotAxis("learning rate", log=True, ticks=sorted({row[RATE] for row in rows}))
    epochs_axis = PlotAxis("epochs to the target", log=True)
    workers_axis = PlotAxis("workers", log=True, ticks=list(by_workers))
    speedup_axis = PlotAxis(f"speedup in {name_clock(rows)} time", log=True, suffix="x")
    return side_by_side(
        lines(curves, rate_axis, epochs_axis, "Learning rates that reach the target", names="ends"),
        lines(speedups, workers_axis, speedup_axis, "Speedup with the best learning rate"),
    )


def lesson(rows: Sequence[Row]) -> str:
    """Return how the most workers that reached the target compare with the fewest."""
    by_workers = best(rows)
    if len(by_workers) < 2:
        return "Fewer than two numbers of workers reached the target: see hardware.num_workers and budget.epochs."
    few = min(by_workers)
    many = max(by_workers)
    fresh, stale = by_workers[few], by_workers[many]
    return (
        f"A gradient is {stale.staleness:.0f} updates old with {many} workers, and {fresh.staleness:.0f} with {few}.\n"
        f"The best learning rate is {stale.rate:g} against {fresh.rate:g}, and the target takes {stale.epochs:.2g} "
        f"epochs against {fresh.epochs:.2g}.\nSo {many} workers process samples "
        f"{stale.samples_per_s / fresh.samples_per_s:.2g} times as fast, and reach the target "
        f"{fresh.time_s / stale.time_s:.2g} times as fast: in {format_time(stale.time_s, rows)} against "
        f"{format_time(fresh.time_s, rows)}."
    )


LECTURE = Lecture(
    machine=("hardware=sim_ethernet", "hardware/compute=fixed", "hardware.num_workers=1,2,4,8,16"),
    sweep=(
        "algorithm=parameter_server",
        "algorithm.consistency=asynchronous",
        f"{RATE}=0.05,0.1,0.2,0.4",
        "problem=digits_mlp",
        "budget.epochs=10",
        "budget.until_target=true",
        "budget.observations=4",
        "seed=0,1",
    ),
    draw=draw,
    lesson=lesson,
)
