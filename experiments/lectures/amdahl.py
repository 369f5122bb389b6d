"""Amdahl's law: more workers speed up only the part of a step that they share.

If a fraction f of a step is serial, P workers are 1 / (f + (1 - f) / P) times as fast as one, and never more than 1 / f
times (Amdahl, AFIPS 1967). Here the workers divide a batch of 256 samples. The serial part is the all-reduce of their
gradients: a ring sends 2 (P - 1) / P of the model's bytes over each link, so more workers do not shorten it.
"""

from collections.abc import Sequence

import numpy as np
import plotly.graph_objects as go

from experiments.lectures.lecture import THROUGHPUT, WORKERS, Lecture, Row, by, format_factor, name_clock
from harness.compare.plots.bars import stacked
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.panels import side_by_side
from harness.compare.plots.style import BLUE, GREY, ORANGE, RED, SKY, PlotAxis, unit
from harness.compare.ranking.laws import Law, amdahl
from harness.compare.text.sentences import counted
from harness.terminal.numbers import written

SLOW_NETWORK = "hardware.network.bandwidth_bytes_per_s=2.5e7"  # the all-reduce takes a fifteenth of a batch's time
TOLERANCE = 1.1  # the factor within which the law must give every speedup
LEAST_SERIAL = 1e-4  # a smaller fraction sets no limit within a thousand workers
BEYOND = 8  # the law is drawn for up to this many times the workers that ran


def speedups(rows: Sequence[Row]) -> dict[int, float]:
    """Return the throughput by number of workers, scaled so that the fewest workers have their ideal speedup."""
    throughputs = dict(sorted(by(rows, WORKERS, THROUGHPUT).items()))
    fewest = min(throughputs)
    return {workers: throughput / throughputs[fewest] * fewest for workers, throughput in throughputs.items()}


def fitted(rows: Sequence[Row]) -> Law | None:
    """Fit Amdahl's law, whose `contention` is the serial fraction; None if the speedups are too few or do not fit."""
    measured = speedups(rows)
    law = amdahl(list(measured), list(measured.values()))
    if law is None or law.contention >= 1 or not law.is_close(list(measured), list(measured.values()), TOLERANCE):
        return None
    return law


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return the speedups with the law and its limit, beside the parts of a step."""
    return side_by_side(_draw_speedups(rows), _draw_steps(rows))


def _draw_speedups(rows: Sequence[Row]) -> go.Figure:
    """Return the runs as dots on the law's curve, which goes on towards its limit."""
    measured = speedups(rows)
    counts = list(measured)
    drawn = [Line(counts, counts, "ideal", GREY, "dot", width=1, is_guide=True)]
    ticks = counts
    law = fitted(rows)
    if law is not None and law.contention >= LEAST_SERIAL:
        ends = [counts[0], BEYOND * counts[-1]]  # the range of workers over which the law is drawn
        ticks = [*counts, ends[1]]
        curve = np.geomspace(ends[0], ends[1], 60)
        name = f"Amdahl's law, {law.contention:.1%} serial"
        # `speedups` is relative to the fewest workers, which may be several. Make it relative to one worker.
        one_worker_speedup = law.rate
        measured = {workers: speedup / one_worker_speedup for workers, speedup in measured.items()}
        drawn.append(Line(curve, [law.speedup(count) / one_worker_speedup for count in curve], name, ORANGE))
        limit = 1 / law.contention
        drawn.append(Line(ends, [limit, limit], f"limit: {written(limit)}x", RED, "dash", width=1, is_guide=True))
    drawn.append(Line(counts, list(measured.values()), "runs", BLUE, stroke="", marks="filled"))
    x = PlotAxis("workers that divide a batch", log=True, ticks=ticks)
    return lines(drawn, x, PlotAxis(f"speedup in {name_clock(rows)} time", log=True, suffix="x"), "Speedup")


def _draw_steps(rows: Sequence[Row]) -> go.Figure:
    """Return a bar for the time of a step with each number of workers, divided by what the workers do."""
    updates_per_s = dict(sorted(by(rows, WORKERS, "perf/updates_per_s").items()))
    unit_name, unit_s = unit([1 / rate for rate in updates_per_s.values()])  # such as ("ms", 0.001)
    compute_fracs = by(rows, WORKERS, "perf/compute_frac")
    steps = {}
    for workers, rate in updates_per_s.items():
        if workers in compute_fracs:
            step = 1 / rate / unit_s
            parts = {"not computing": (1 - compute_fracs[workers]) * step, "computing": compute_fracs[workers] * step}
            steps[counted(workers, "worker")] = parts
    return stacked(steps, PlotAxis(f"{name_clock(rows)} {unit_name}"), "Time of a step", (ORANGE, SKY))


def lesson(rows: Sequence[Row]) -> str:
    """Return the speedup of the most workers, the serial fraction, and the limit that it sets."""
    measured = speedups(rows)
    fewest = min(measured)
    most = max(measured)
    if fewest == most:
        return "Compare several values of hardware.num_workers."
    speedup = format_factor(measured[most] / fewest)
    comparison = f"In {name_clock(rows)} time, {most} workers are {speedup} as fast as {fewest}."
    if len(measured) < 3:
        return f"{comparison}\nA fit of Amdahl's law needs three values of hardware.num_workers."
    law = fitted(rows)
    if law is None:
        return f"{comparison}\nThese speedups do not follow Amdahl's law, so they give no serial fraction."
    if law.contention < LEAST_SERIAL:
        return f"{comparison}\nThey share all of the work, so Amdahl's law sets no limit."
    return (
        f"{comparison}\nAmdahl's law fits with a serial fraction of {law.contention:.1%}.\n"
        f"So no number of workers is more than {written(1 / law.contention)} times as fast as one."
    )


LECTURE = Lecture(
    machine=("hardware=sim_ethernet", "hardware/compute=fixed", SLOW_NETWORK, "hardware.network.latency_s=1e-6"),
    sweep=(
        "algorithm=all_reduce",
        "problem=digits_mlp",
        "hardware.num_workers=1,2,4,8,16,32",
        "algorithm.batch_size=${per_worker:256}",
        "budget.epochs=1",
        "budget.observations=1",
        "target.loss=null",
    ),
    draw=draw,
    lesson=lesson,
)
