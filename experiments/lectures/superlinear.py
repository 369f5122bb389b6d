"""Superlinear speedup: the data of each worker fit into its cache, but all data together do not.

The workers divide the rows of a logistic regression, and each trains a replica of the model, so that they share no
cache lines. The simulated cores have no shared cache, so rows that do not fit into a core's cache come from memory.
"""

from collections.abc import Sequence

import plotly.graph_objects as go

from experiments.lectures.amdahl import speedups
from experiments.lectures.lecture import (
    THROUGHPUT,
    WORKERS,
    Lecture,
    Row,
    by,
    format_throughput,
    is_simulated,
    name_clock,
)
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.panels import join_in_two_columns
from harness.compare.plots.style import BLUE, GREY, PlotAxis
from harness.compare.text.sentences import counted

LEAST_GAIN = 1.02  # a smaller factor over the ideal speedup does not count as superlinear


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return the speedup with the ideal one, and the throughput of a worker, which rises if the caches help."""
    measured = speedups(rows)
    counts = list(measured)
    throughputs = by(rows, WORKERS, THROUGHPUT)
    millions = [throughputs[workers] / workers / 1e6 for workers in counts]
    x = PlotAxis("workers that divide the data", log=True, ticks=counts)
    speedup = [
        Line(counts, counts, "linear speedup", GREY, "dot"),
        Line(counts, list(measured.values()), "runs", BLUE, marks="filled"),
    ]
    per_worker = [
        Line(counts, [millions[0]] * len(counts), "linear speedup", GREY, "dot"),
        Line(counts, millions, "runs", BLUE, marks="filled"),
    ]
    rate = PlotAxis(f"million samples a {name_clock(rows)} second", limits=(0, None))
    return join_in_two_columns(
        lines(speedup, x, PlotAxis(f"speedup in {name_clock(rows)} time", log=True, suffix="x"), "Speedup"),
        lines(per_worker, x, rate, "Throughput of each worker"),
    )


def lesson(rows: Sequence[Row]) -> str:
    """Return which number of workers has the highest speedup per worker. In a simulation, only caches can raise it."""
    measured = speedups(rows)
    fewest = min(measured)
    best = max(measured, key=lambda workers: measured[workers] / workers)
    if measured[best] < LEAST_GAIN * best:
        return "No number of workers is superlinear here: take data that are larger than one cache."
    throughputs = by(rows, WORKERS, THROUGHPUT)
    sentences = [
        f"{best} workers are {measured[best] / fewest:.3g} times as fast as {fewest}, which is more than linear.",
        f"Each of them processes {format_throughput(throughputs[best] / best, rows)}, "
        f"{measured[best] / best - 1:.0%} more than with {counted(fewest, 'worker')}.",
    ]
    if is_simulated(rows):
        sentences.append("A worker visits fewer rows, so its cache holds more of them.")
    return "\n".join(sentences)


LECTURE = Lecture(
    machine=("hardware=sim_cpu", "hardware.num_workers=1,2,4,8", "hardware.memory.shared_cache_bytes=0"),
    sweep=(
        "algorithm=hogwild",
        "algorithm.sharing=replica_per_worker",
        "algorithm.merge_every=8192",  # the lesson is on caches, and frequent merges would hide it
        "data=sharded",
        "problem=logistic_regression",
        "problem.synthetic_samples=6000",
        "problem.synthetic_features=10000",
        "budget.epochs=20",
        "budget.observations=1",
        "target.loss=null",
    ),
    draw=draw,
    lesson=lesson,
)
