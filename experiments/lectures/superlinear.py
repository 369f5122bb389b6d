"""Superlinear speedup: the data of each worker fit into its cache, but all data together do not.

Each worker visits only its own part of the rows and has a model of its own, so that nothing but the caches differs
between few and many workers.
"""

from collections.abc import Sequence

import plotly.graph_objects as go

from experiments.lectures.lecture import Lecture, Row, by, clock
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.style import BLUE, GREY, Axis


def speedups(rows: Sequence[Row]) -> dict[int, float]:
    """Return the throughput by number of workers, relative to one worker or to the fewest."""
    pace = dict(sorted(by(rows, "run/num_workers", "perf/samples_per_s").items()))
    fewest = min(pace)
    return {workers: rate / pace[fewest] * fewest for workers, rate in pace.items()}


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return the speedup for each worker, which is above 1 if the caches help."""
    found = speedups(rows)
    workers, each = [*found], [speedup / count for count, speedup in found.items()]
    drawn = [
        Line(workers, [1] * len(workers), "ideal", GREY, "dot"),
        Line(workers, each, "speedup", BLUE, marks="filled"),
    ]
    x = Axis("workers that share the data out", log=True, ticks=workers)
    return lines(drawn, x, Axis("speedup / workers", limits=(0, None)), "Speedup for each worker")


def lesson(rows: Sequence[Row]) -> str:
    """Return the number of workers with the greatest gain for each; simulated ones can gain only by caches."""
    found = speedups(rows)
    fewest = min(found)
    best = max(found, key=lambda workers: found[workers] / workers)
    if found[best] <= best:
        return "No number of workers is superlinear here: take data that are larger than one cache."
    why = ", since caches hold more of the rows of each" if clock(rows) else ""
    return f"{best} workers are {found[best] / fewest:.3g} times as fast as {fewest}{why}."


LECTURE = Lecture(
    machine=("hardware=sim_cpu", "hardware.num_workers=1,2,4,8", "hardware.memory.shared_cache_bytes=0"),
    sweep=(
        "algorithm=hogwild",
        "algorithm.sharing=replica_per_worker",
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
