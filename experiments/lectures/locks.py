"""Locks: the cost of keeping workers with one model from overwriting each other's updates.

Hogwild! (Niu et al., NIPS 2011) updates a shared model without any lock. The same updates are made here with atomic
additions, under one lock for the whole model, under a lock for each coordinate, and in turns. The problem is a
logistic regression. A bar is the mean of three runs, and a dot is one run.
"""

from collections.abc import Sequence

import plotly.graph_objects as go

from experiments.lectures.lecture import THROUGHPUT, Lecture, Row, by, cores, format_throughput, name_clock
from harness.compare.plots.bars import bars
from harness.compare.plots.style import BLUE, GREY, PlotAxis

LOCKS = {
    "none": "no lock",
    "atomic": "atomic additions",
    "global_spin": "one spin lock",
    "global_mutex": "one mutex",
    "per_coordinate": "a lock for each coordinate",
    "round_robin": "fixed turns",
}


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a bar for the throughput under each lock, with a dot for each run."""
    millions = {}
    for locking, name in LOCKS.items():
        rates = [row["perf/samples_per_s"] for row in rows if row["algorithm.locking"] == locking]
        if rates:
            millions[name] = [rate / 1e6 for rate in rates]
    colours = [BLUE if name == LOCKS["none"] else GREY for name in millions]
    workers = rows[0]["run/num_workers"]
    x = PlotAxis(f"million samples a {name_clock(rows)} second")
    return bars(millions, x, f"{workers} workers update one model", colours)


def lesson(rows: Sequence[Row]) -> str:
    """Return the throughput without a lock, and how much of it the fastest and the slowest lock keep."""
    throughputs = by(rows, "algorithm.locking", THROUGHPUT)
    lock_free = throughputs.pop("none", 0.0)
    if not lock_free or not throughputs:
        return "Compare algorithm.locking=none with a lock to see what the lock costs."
    best = max(throughputs, key=throughputs.__getitem__)
    worst = min(throughputs, key=throughputs.__getitem__)
    sentences = [f"Without a lock, the workers process {format_throughput(lock_free, rows)}."]
    sentences.append(f"With {LOCKS[best]}, they reach {throughputs[best] / lock_free:.0%} of that.")
    if worst != best:
        sentences[-1] += " No other lock is faster."
        sentences.append(f"With {LOCKS[worst]}, the most costly way, they reach {throughputs[worst] / lock_free:.0%}.")
    return "\n".join(sentences)


LECTURE = Lecture(
    machine=("hardware=cpu" if cores() > 1 else "hardware=sim_cpu", "hardware.num_workers=2"),
    sweep=(
        "algorithm=hogwild",
        f"algorithm.locking={','.join(LOCKS)}",
        "problem=logistic_regression",
        "budget.epochs=10",
        "budget.observations=1",
        "target.loss=null",
        "seed=0,1,2",
    ),
    draw=draw,
    lesson=lesson,
)
