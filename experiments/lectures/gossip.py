"""Gossip: averaging between neighbours suffers less from a slow network than averaging over all workers.

A ring all-reduce of P workers passes 2 (P - 1) messages one after the other. Gossip (D-PSGD: Lian et al., NIPS 2017)
waits for one message from each neighbour, and these travel while it computes. A message costs two latencies, since
gloo's sender first waits until the receiver is ready.

Eight workers train a small perceptron for one epoch, which shows their speed, but not how well they converge.
"""

from collections.abc import Sequence
from itertools import cycle
from typing import Any

import plotly.graph_objects as go

from experiments.lectures.lecture import WORKERS, Lecture, Row, by, format_factor, format_time, name_clock, where
from harness.compare.plots.bars import bars
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.panels import join_in_two_columns
from harness.compare.plots.style import COLOURS, PlotAxis, seconds
from harness.compare.text.sentences import counted, join_words

LATENCY = "hardware.network.latency_s"
UPDATES = "perf/updates_per_s"
TIE = 1.05  # times that differ by a smaller factor count as equal


def _list_latencies(rows: Sequence[Row]) -> list[float]:
    """Return the latencies of the runs in ascending order. Real hardware has none."""
    return sorted({row[LATENCY] for row in rows if row.get(LATENCY) is not None})


def _measure_steps_s(rows: Sequence[Row], setting: str = "algorithm") -> dict[Any, float]:
    """Return the mean seconds of a step by algorithm, or by the values of another setting."""
    timed = [{**row, "step_s": 1 / row[UPDATES]} for row in rows if row.get(UPDATES)]
    return by(timed, setting, "step_s")


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return the time of a step and the share of communication over the latency; bars for a single latency."""
    latencies = _list_latencies(rows)
    title = f"Time of a step with {counted(rows[0][WORKERS], 'worker')}"
    milliseconds = f"{name_clock(rows)} ms"
    if len(latencies) < 2:
        steps_ms = {algorithm: [1e3 * step_s] for algorithm, step_s in _measure_steps_s(rows).items()}
        return bars(steps_ms, PlotAxis(milliseconds), title)
    steps = []
    shares = []
    for algorithm, colour in zip(_measure_steps_s(rows), cycle(COLOURS)):
        runs = where(rows, "algorithm", algorithm)
        steps_s = dict(sorted(_measure_steps_s(runs, LATENCY).items()))
        heights_ms = [1e3 * step_s for step_s in steps_s.values()]
        steps.append(Line(list(steps_s), heights_ms, algorithm, colour, marks="filled"))
        fracs = dict(sorted(by(runs, LATENCY, "perf/comm_frac").items()))
        shares.append(Line(list(fracs), [100 * frac for frac in fracs.values()], algorithm, colour, marks="filled"))
    x = PlotAxis("latency of a link", log=True, ticks={latency_s: seconds(latency_s) for latency_s in latencies})
    return join_in_two_columns(
        lines(steps, x, PlotAxis(milliseconds, log=True), title),
        lines(shares, x, PlotAxis("share of the time", limits=(-4, 104), suffix="%"), "Waiting for communication"),
    )


def lesson(rows: Sequence[Row]) -> str:
    """Return which algorithm is faster on the fastest and on the slowest network, and why."""
    if len(_measure_steps_s(rows)) < 2:
        return "Compare several values of algorithm."
    latencies = _list_latencies(rows)
    if len(latencies) < 2:  # a network may have other latencies than this setting, such as those between sites
        return _compare_steps("On this hardware", rows)
    sentences = []
    for latency_s in (latencies[0], latencies[-1]):
        sentences.append(_compare_steps(f"With a latency of {seconds(latency_s)}", where(rows, LATENCY, latency_s)))
    sentences.extend(_count_latencies(rows, latencies[-2], latencies[-1]))
    return "\n".join(sentences)


def _compare_steps(opening: str, rows: Sequence[Row]) -> str:
    """Return a sentence that compares the fastest algorithm on one network with the slowest."""
    steps_s = _measure_steps_s(rows)
    fast = min(steps_s, key=steps_s.__getitem__)
    slow = max(steps_s, key=steps_s.__getitem__)
    if steps_s[slow] < TIE * steps_s[fast]:
        return f"{opening}, {join_words(list(steps_s))} tie: a step takes about {format_time(steps_s[fast], rows)}."
    return (
        f"{opening}, {fast} is {format_factor(steps_s[slow] / steps_s[fast])} as fast as {slow}: a step takes "
        f"{format_time(steps_s[fast], rows)} against {format_time(steps_s[slow], rows)}."
    )


def _count_latencies(rows: Sequence[Row], low_s: float, high_s: float) -> list[str]:
    """Return a sentence on how many latencies a step waits for, which is the slope of its time over the latency."""
    before_s = _measure_steps_s(where(rows, LATENCY, low_s))
    after_s = _measure_steps_s(where(rows, LATENCY, high_s))
    waits = []
    for algorithm in after_s:
        if algorithm in before_s:
            slope = (after_s[algorithm] - before_s[algorithm]) / (high_s - low_s)
            waits.append(f"{slope:.0f} with {algorithm}")
    if not waits:
        return []
    return [f"On that network, the number of latencies for which a step waits is {join_words(waits)}."]


LECTURE = Lecture(
    machine=("hardware=sim_ethernet", "hardware.num_workers=8", f"{LATENCY}=1e-6,1e-5,1e-4,1e-3,1e-2"),
    sweep=(
        "algorithm=all_reduce,gossip",
        "problem=digits_mlp",
        "algorithm.batch_size=16",
        "budget.epochs=1",
        "budget.observations=1",
        "target.loss=null",
    ),
    draw=draw,
    lesson=lesson,
)
