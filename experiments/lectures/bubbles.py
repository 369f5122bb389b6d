"""Bubbles: a pipeline is busy only while it is full, so a batch is cut into micro-batches.

With p equal stages and m micro-batches, a worker is idle for (p - 1) / (m + p - 1) of a step (GPipe: Huang et al.,
NeurIPS 2019). Here four stages divide a perceptron of ten layers. Its first and last layers are smaller than the
others, which adds idle time. Every operator has a fixed cost, so very small micro-batches take longer for each sample.
"""

import gzip
import json
from collections.abc import Sequence
from typing import NamedTuple

import plotly.graph_objects as go

from experiments.lectures.lecture import (
    THROUGHPUT,
    Lecture,
    Row,
    by,
    format_factor,
    format_throughput,
    name_clock,
    where,
)
from harness.compare.plots.bars import lanes
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.panels import side_by_side
from harness.compare.plots.style import BLUE, GREY, ORANGE, PlotAxis
from harness.compare.plots.timelines import FILE

COUNT = "algorithm.micro_batches"
IDLE = "perf/idle_frac"
BUBBLE = "pipeline/bubble_frac"  # the idle share by the formula
_FAST_NETWORK = ("hardware.network.bandwidth_bytes_per_s=1.25e10", "hardware.network.latency_s=1e-6")


class Work(NamedTuple):
    """A time in which a worker computes."""

    rank: int
    begin_ms: float
    end_ms: float


def _average_by_count(rows: Sequence[Row], key: str) -> dict[int, float]:
    """Return the mean of a key by the number of micro-batches, in ascending order."""
    return dict(sorted(by([row for row in rows if row.get(COUNT)], COUNT, key).items()))


def _name_count(count: int) -> str:
    return "1 micro-batch" if count == 1 else f"{count} micro-batches"


def _read_first_step(row: Row) -> list[Work]:
    """Return when the workers of a run compute in its first step; [] if the run has no timeline."""
    path = row["run/directory"] / FILE
    if not path.exists():
        return []
    events = json.loads(gzip.decompress(path.read_bytes()))["traceEvents"]
    ends_us = {}  # by rank, which a trace calls "pid"; "ts" and "dur" are an event's start and duration in µs
    for event in events:
        if event.get("name") == "step 0":
            ends_us[event["pid"]] = event["ts"] + event["dur"]
    work = []
    for event in events:
        if event.get("cat") == "compute" and event["ts"] < ends_us.get(event["pid"], 0):
            end_us = min(event["ts"] + event["dur"], ends_us[event["pid"]])
            work.append(Work(event["pid"], event["ts"] / 1e3, end_us / 1e3))
    return sorted(work)


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return the timelines of the fewest and of the best micro-batches, the idle time, and the throughput."""
    throughputs = _average_by_count(rows, THROUGHPUT)
    idle = _average_by_count(rows, IDLE)
    bubble = _average_by_count(rows, BUBBLE)
    x = PlotAxis("micro-batches in a batch", log=True, ticks=list(throughputs))
    waits = [
        Line(list(bubble), [100 * frac for frac in bubble.values()], "formula for equal stages", GREY, "dot"),
        Line(list(idle), [100 * frac for frac in idle.values()], "runs", BLUE, marks="filled"),
    ]
    throughput = Line(list(throughputs), list(throughputs.values()), marks="filled")
    panels = [
        lines(waits, x, PlotAxis("share of the time", limits=(0, 100), suffix="%"), "Idle time"),
        lines([throughput], x, PlotAxis(f"samples a {name_clock(rows)} second", limits=(0, None)), "Throughput"),
    ]
    timelines = _list_timelines(rows)
    if timelines:
        time = PlotAxis(f"{name_clock(rows)} ms")
        panels.insert(0, lanes(timelines, time, "When workers compute in the first step", (ORANGE, BLUE)))
    return side_by_side(*panels)


def _list_timelines(rows: Sequence[Row]) -> dict[str, list[tuple[str, float, float]]]:
    """Return the work as (lane, begin_ms, end_ms), for the fewest micro-batches and for the fastest number of them."""
    throughputs = _average_by_count(rows, THROUGHPUT)
    timelines: dict[str, list[tuple[str, float, float]]] = {}
    if not throughputs:
        return timelines
    for count in sorted({min(throughputs), max(throughputs, key=throughputs.__getitem__)}):
        for work in _read_first_step(where(rows, COUNT, count)[0]):
            lane = f"m = {count}, worker {work.rank}"
            timelines.setdefault(_name_count(count), []).append((lane, work.begin_ms, work.end_ms))
    return timelines


def lesson(rows: Sequence[Row]) -> str:
    """Return the idle time with the fewest micro-batches, what the best number gains, and what the most lose."""
    throughputs = _average_by_count(rows, THROUGHPUT)
    if len(throughputs) < 2:
        return f"Compare several values of {COUNT}."
    fewest = min(throughputs)
    most = max(throughputs)
    best = max(throughputs, key=throughputs.__getitem__)
    sentences = [_describe_count(rows, count) for count in sorted({fewest, best, most})]
    if best == fewest:
        sentences.append("So more micro-batches gain nothing here.")
        return "\n".join(sentences)
    gain = format_factor(throughputs[best] / throughputs[fewest])
    sentences.append(f"So {best} micro-batches are best, and {gain} as fast as {fewest}.")
    idle = _average_by_count(rows, IDLE)
    if most in idle and best in idle and idle[most] < idle[best]:
        sentences[-1] += " More of them shrink the bubble, but are too small to be efficient."
    return "\n".join(sentences)


def _describe_count(rows: Sequence[Row], count: int) -> str:
    """Return a sentence with the throughput and the idle time of a number of micro-batches."""
    throughput = format_throughput(_average_by_count(rows, THROUGHPUT)[count], rows)
    sentence = f"With {_name_count(count)}, the workers process {throughput}"
    idle = _average_by_count(rows, IDLE).get(count)
    bubble = _average_by_count(rows, BUBBLE).get(count)
    if idle is not None:
        sentence += f", and are {idle:.0%} idle"
        if bubble is not None:
            sentence += f" (formula: {bubble:.0%})"
    return f"{sentence}."


LECTURE = Lecture(
    machine=("hardware=sim_ethernet", "hardware.num_workers=4", *_FAST_NETWORK),
    sweep=(
        "algorithm=pipeline",
        "algorithm/pipeline_schedule=gpipe",
        f"{COUNT}=1,2,4,8,16,32,64",
        "algorithm.batch_size=1024",
        "algorithm.learning_rate=0.01",
        "problem=digits_mlp",
        f"problem.hidden_sizes={[256] * 9}",
        "budget.epochs=1.4",
        "budget.observations=1",
        "target.loss=null",
    ),
    draw=draw,
    lesson=lesson,
)
