"""The pictures and sentences of the lectures that now end with the panels and the conclusion of their sweep."""

from collections.abc import Sequence

import plotly.graph_objects as go

from experiments.lectures.bubbles import COUNT
from experiments.lectures.gossip import LATENCY
from experiments.lectures.lecture import Row, by, clock, where
from experiments.lectures.superlinear import speedups
from harness.compare.plots.bars import bars
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.panels import side_by_side
from harness.compare.plots.style import BLUE, COLOURS, GREY, Axis, seconds
from harness.compare.ranking.laws import Law, amdahl


def fitted(rows: Sequence[Row]) -> Law | None:
    """Return Amdahl's law for the speedups; None if there are too few."""
    found = speedups(rows)
    return amdahl([*found], [*found.values()])


def draw_amdahl(rows: Sequence[Row]) -> go.Figure:
    """Return the speedups over the number of workers, with the law and its limit."""
    found = speedups(rows)
    law = fitted(rows)
    workers = [*found]
    drawn = [
        Line(workers, workers, "ideal", GREY, "dot"),
        Line(workers, [*found.values()], "speedup", BLUE, "", "filled"),
    ]
    if law is not None:
        drawn.append(Line(workers, [law.speedup(count) for count in workers], "Amdahl's law", BLUE))
    x = Axis("workers that share a batch", log=True, ticks=workers)
    y = Axis("speedup in throughput", log=True, suffix="x")
    return lines(drawn, x, y, "Speedup of a batch that workers share")


def conclude_amdahl(rows: Sequence[Row]) -> str:
    """Return a sentence with the limit that the fitted law sets."""
    found = speedups(rows)
    law = fitted(rows)
    fewest = min(found)
    most = max(found)
    if fewest == most:
        return "Compare several values of hardware.num_workers."
    comparison = f"{most} workers are {found[most] / fewest:.2g} times as fast as {fewest}"
    if law is None:
        return f"{comparison}: compare three numbers of workers or more to see where that ends."
    if law.contention < 1e-4:  # no limit within a thousand workers
        return f"{comparison}: they share all of the work."
    limit = f"no number of workers brings more than {1 / law.contention:.3g}x"
    return f"{comparison}: {law.contention:.1%} of the work is not shared, so that {limit}."


def draw_bubbles(rows: Sequence[Row]) -> go.Figure:
    """Return the fraction of time in which workers do not compute, and the throughput, over the micro-batches."""
    computing = by(rows, COUNT, "perf/compute_frac")
    bubble = by(rows, COUNT, "pipeline/bubble_frac")
    pace = by(rows, COUNT, "perf/samples_per_s")
    x = Axis("micro-batches of a batch", log=True, ticks=[*computing])
    waits = [
        Line([*bubble], [*bubble.values()], "bubble in closed form", GREY, "dot"),
        Line([*computing], [1 - each for each in computing.values()], "not computing", BLUE, marks="filled"),
    ]
    return side_by_side(
        lines(waits, x, Axis("share of time", limits=(0, 1)), f"{rows[0]['run/num_workers']} stages wait"),
        lines(
            [Line([*pace], [*pace.values()], colour=BLUE, marks="filled")],
            x,
            Axis(f"samples a {clock(rows)}second"),
            "Throughput",
        ),
    )


def conclude_bubbles(rows: Sequence[Row]) -> str:
    """Return a sentence with the best number of micro-batches and its speedup."""
    pace = by(rows, COUNT, "perf/samples_per_s")
    computing = by(rows, COUNT, "perf/compute_frac")
    best = max(pace, key=pace.__getitem__)
    fewest = min(pace)
    count = f"{fewest} micro-batch{'es' * (fewest > 1)}"
    few = f"With {count} workers do not compute in {1 - computing[fewest]:.0%} of the time"
    if best == fewest:
        return f"{few}{', and no other number is faster' * (len(pace) > 1)}."
    return (
        f"{few}; with {best}, the fastest, in {1 - computing[best]:.0%}, and are {pace[best] / pace[fewest]:.2g} "
        "times as fast."
    )


def draw_gossip(rows: Sequence[Row]) -> go.Figure:
    """Return the throughput of each algorithm over the latency of a link; as bars if there is only one latency."""
    found = {
        algorithm: dict(sorted(by(where(rows, "algorithm", algorithm), LATENCY, "perf/samples_per_s").items()))
        for algorithm in by(rows, "algorithm", "run/num_workers")
    }
    latencies = sorted(by(rows, LATENCY, "run/num_workers"))
    pace = f"samples a {clock(rows)}second"
    title = f"{rows[0]['run/num_workers']} workers"
    if len(latencies) == 1:
        return bars({algorithm: [*each.values()] for algorithm, each in found.items()}, Axis(pace), title)
    drawn = [
        Line([*each], [*each.values()], algorithm, colour, marks="filled")
        for (algorithm, each), colour in zip(found.items(), COLOURS, strict=False)
    ]
    x = Axis("latency of a link", log=True, ticks={latency_s: seconds(latency_s) for latency_s in latencies})
    return lines(drawn, x, Axis(pace, log=True), title)


def conclude_gossip(rows: Sequence[Row]) -> str:
    """Return which algorithm is faster on the fastest and on the slowest network."""
    latencies = sorted(by(rows, LATENCY, "run/num_workers"))
    sentences = []
    for latency_s in dict.fromkeys((latencies[0], latencies[-1])):
        pace = by(where(rows, LATENCY, latency_s), "algorithm", "perf/samples_per_s")
        first = max(pace, key=pace.__getitem__)
        last = min(pace, key=pace.__getitem__)
        if first == last:
            return "Compare several values of algorithm."
        place = f"With a latency of {seconds(latency_s)}" if latency_s is not None else "Here"
        times = f"{pace[first] / pace[last]:.2g} times as fast" if pace[first] > 1.01 * pace[last] else "as fast"
        sentences.append(f"{place} {first} is {times} as {last}.")
    return " ".join(sentences)
