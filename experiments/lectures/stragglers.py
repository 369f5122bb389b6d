"""Stragglers: one slow worker delays all that wait for each other.

Workers push gradients to a server, which either waits for all of them or takes a step for each as it arrives (Dean et
al., NIPS 2012). One of eight workers is five times as slow. Steps along a stale gradient are divided by its staleness
(Zhang et al., IJCAI 2016), so that both servers converge with the same learning rate.
A bar is the mean of three seeds, and a dot is one seed.
"""

from collections.abc import Sequence

import plotly.graph_objects as go

from experiments.lectures.lecture import WORKERS, Lecture, Row, by, format_factor, format_time, name_clock
from harness.compare.plots.bars import bars
from harness.compare.plots.style import BLUE, GREY, PlotAxis
from harness.compare.text.sentences import counted

CONSISTENCY = "algorithm.consistency"
STRAGGLERS = "hardware.stragglers"
TIME = "target/time_s"


def named(row: Row) -> str:
    """Return a name for a row's server and stragglers."""
    slow = len(row[STRAGGLERS])
    return f"{row[CONSISTENCY].replace('_', ' ')}, {counted(slow, 'straggler') if slow else 'no straggler'}"


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a bar for the time to the target of each server, without and with stragglers."""
    times_ms = {}
    for name in dict.fromkeys(map(named, rows)):
        runs = [row for row in rows if named(row) == name]
        if all(TIME in row for row in runs):
            times_ms[name] = [1e3 * row[TIME] for row in runs]
    colours = [BLUE if name.startswith("async") else GREY for name in times_ms]
    title = f"Time to the target with {rows[0][WORKERS]} workers"
    return bars(times_ms, PlotAxis(f"{name_clock(rows)} ms"), title, colours)


def lesson(rows: Sequence[Row]) -> str:
    """Return by how much stragglers delay each server."""
    slow_s = by([row for row in rows if row[STRAGGLERS]], CONSISTENCY, TIME)
    usual_s = by([row for row in rows if not row[STRAGGLERS]], CONSISTENCY, TIME)
    sentences = []
    for name, time_s in slow_s.items():
        if name in usual_s:
            sentences.append(
                f"With stragglers, the {name.replace('_', ' ')} server needs {format_factor(time_s / usual_s[name])} "
                f"as long to the target: {format_time(time_s, rows)} against {format_time(usual_s[name], rows)}."
            )
    if not sentences:
        advice = "see hardware.stragglers and budget.epochs"
        return f"No server reached its target both with and without stragglers: {advice}."
    return "\n".join(sentences)


LECTURE = Lecture(
    machine=("hardware=sim_ethernet", "hardware/compute=fixed", "hardware.num_workers=8"),
    sweep=(
        f"{STRAGGLERS}={{}},{{3: 5.0}}",  # two values: no straggler, and worker 3 five times as slow
        "algorithm=parameter_server",
        f"{CONSISTENCY}=synchronous,asynchronous",
        "algorithm.batch_size=16",
        "algorithm.learning_rate=0.8",
        "algorithm.staleness_aware=true",
        "problem=digits_mlp",
        "budget.epochs=6",
        "seed=0,1,2",
    ),
    draw=draw,
    lesson=lesson,
)
