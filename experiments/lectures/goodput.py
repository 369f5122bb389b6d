"""Goodput: frequent checkpoints cost time to save, rare ones lose many steps at each failure.

The goodput is the share of the time that goes into steps that are kept.

A job fails every M seconds on average, saves for C seconds after every T seconds of work, and restarts in R. The best T
is about sqrt(2 C M) (Young, CACM 1974). For Poisson failures, which also strike saves and restarts, the goodput is
exactly T / (M exp(R / M) (exp((T + C) / M) - 1)) (Daly, FGCS 2006).
"""

import math
from collections.abc import Sequence

import numpy as np
import plotly.graph_objects as go

from experiments.lectures.lecture import Lecture, Row, by, name_clock
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.style import BLUE, GREY, PlotAxis
from harness.terminal.numbers import written

EVERY = "checkpoint.every_s"
GOODPUT = "goodput/frac"


def exact_goodput(work_s: float, save_s: float, restart_s: float, mtbf_s: float) -> float:
    """Return Daly's goodput, given T, C, R and M.

    >>> round(exact_goodput(1156, 60, 300, 11_135), 3)
    0.876
    """
    return work_s / (mtbf_s * math.exp(restart_s / mtbf_s) * math.expm1((work_s + save_s) / mtbf_s))


def _read_costs(row: Row) -> tuple[float, float, float] | None:
    """Return the seconds of a save (C), a restart (R) and between faults (M); None without random faults or C."""
    if not row.get("faults.mtbf_s") or not row.get("checkpoint.save_s"):
        return None
    restart_s = row["faults.detect_s"] + row["faults.restart_s"]
    return row["checkpoint.save_s"], restart_s, row["faults.mtbf_s"] / row["goodput/hosts"]  # the setting is per host


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return the goodput over the checkpoint interval, with the exact curve and Young's optimum."""
    goodputs = {every_s: frac for every_s, frac in by(rows, EVERY, GOODPUT).items() if every_s}
    drawn = [Line(list(goodputs), list(goodputs.values()), "runs, mean over seeds", BLUE, "", marks="filled")]
    if goodputs and (costs := _read_costs(rows[0])):
        intervals = np.geomspace(min(goodputs), max(goodputs), 60)
        save_s, _, mtbf_s = costs
        best_s = math.sqrt(2 * save_s * mtbf_s)
        drawn.append(Line(intervals, [exact_goodput(work_s, *costs) for work_s in intervals], "exact (Daly)", GREY))
        drawn.append(Line([best_s, best_s], [0, exact_goodput(best_s, *costs)], "optimum (Young)", GREY, "dot"))
    x = PlotAxis(f"{name_clock(rows)} seconds of work between checkpoints", log=True, ticks=list(goodputs))
    return lines(drawn, x, PlotAxis("share of the time in steps that are kept", limits=(0, 1)), "Goodput")


def lesson(rows: Sequence[Row]) -> str:
    """Return the goodput of the best interval and of the most extreme ones, and the interval of Young's formula."""
    goodputs = {every_s: frac for every_s, frac in by(rows, EVERY, GOODPUT).items() if every_s}
    if not goodputs:
        return f"No interval has a goodput for all seeds: set {EVERY}."
    best = max(goodputs, key=goodputs.__getitem__)
    unit = f"{name_clock(rows)} s"
    sentences = [f"A checkpoint every {best:g} {unit} gives the best goodput, {goodputs[best]:.0%}."]
    for every_s in sorted({min(goodputs), max(goodputs)} - {best}):
        how = "more often" if every_s < best else "less often"
        sentences.append(f"Saving {how}, every {every_s:g} {unit}, lowers it to {goodputs[every_s]:.0%}.")
    costs = _read_costs(rows[0])
    if costs is not None:
        save_s, _, mtbf_s = costs
        young_s = math.sqrt(2 * save_s * mtbf_s)
        mtbf = written(mtbf_s)
        sentences.append(f"A save takes {save_s:g} {unit}, and the job fails every {mtbf} {unit} on average.")
        exact = exact_goodput(young_s, *costs)
        sentences.append(f"So Young's optimum is {written(young_s)} {unit}, where the exact goodput is {exact:.0%}.")
    return "\n".join(sentences)


LECTURE = Lecture(
    machine=(
        "hardware=sim_ethernet",
        "hardware.num_workers=2",
        "hardware/compute=fixed",
        "hardware.compute.seconds_per_sample=3.0",  # a step takes 30 s
    ),
    sweep=(
        f"{EVERY}=30,60,120,240,480,960",
        "checkpoint.save_s=30",
        "faults.mtbf_s=2000",
        "faults.detect_s=20",
        "faults.restart_s=60",
        "algorithm=all_reduce",
        "algorithm.batch_size=10",
        "algorithm.learning_rate=0.05",
        "problem=least_squares",
        "problem.samples=640",
        "budget.epochs=12",
        "budget.observations=1",
        "target.loss=null",
        "seed=0,1,2,3",
    ),
    draw=draw,
    lesson=lesson,
)
