"""Speedup and statistical efficiency over workers, of every run that has a baseline, even if it missed its target."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

import plotly.graph_objects as go

from harness.compare.plots.lines import Line, lines
from harness.compare.plots.looks import Look, counted, legend_group, legend_keys, series, workers_axis
from harness.compare.plots.selection import Selection
from harness.compare.plots.style import FONT_SIZE, GREY, INK, Axis
from harness.compare.ranking import COMMON, SPEEDUPS, TARGET, Table

NAMED = 8  # the most pairs whose names fit below an axis
NAME = 20  # the most characters of such a name
APART = 0.13  # how far the points of twins lie to the left and right of their name, as a fraction of its room


class _Point(NamedTuple):
    """A cell's value in the table, with the lowest and highest value of its runs, and the marks of its caveats."""

    value: float
    low: float
    high: float
    marks: str


def speedup_over_workers(table: Table) -> go.Figure | None:
    """Plot the speedup in time against the number of workers, or that in throughput if no run has another."""
    if any(line.common_speedups or "time_to_target" in line.speedups for line in table.lines):
        return _figure(table, "time_to_target", Axis("speedup", log=True, suffix="x"), "Speedup over workers")
    return _figure(table, "throughput", Axis("speedup in throughput", log=True, suffix="x"), "Speedup over workers")


def statistical_efficiency_over_workers(table: Table) -> go.Figure | None:
    """Plot the baseline's samples to the target, divided by each cell's, against the number of workers."""
    y = Axis("statistical efficiency", limits=(0, None))
    return _figure(table, "statistical_efficiency", y, "Statistical efficiency over workers")


def _figure(table: Table, name: str, y: Axis, title: str) -> go.Figure | None:
    chosen = Selection(table).keep(lambda look: look.line.speedups, "there is no baseline")
    found = chosen.keep(lambda look: _point(look, name), "run and baseline reached no common value").kept
    if not found:
        return None
    x, ends, place = _across(found)
    drawn = [Line(ends, [1, 1], "baseline", INK, width=1)]
    if y.log and x.log and not found[0].cell.runs[0].is_script:
        drawn.append(Line(ends, ends, "ideal", GREY, "dot", width=1, is_guide=True))
    drawn += [_line(group, found, name, place) for group in series(found)]
    keys = legend_keys(found)
    marks = {mark for line in drawn for label in line.labels for mark in label}
    missed = "target missed" if table.key == TARGET else "no target"
    meanings = {"*": f"* {missed}", "!": "! disturbed"}
    keys += [Line((), (), meaning, "#FFFFFF") for mark, meaning in meanings.items() if mark in marks]
    figure = lines(drawn, x, y, title, keys=keys)
    return chosen.noted(figure.update_traces(textfont_size=FONT_SIZE + 2, selector={"mode": "lines+markers+text"}))


def _point(look: Look, name: str) -> _Point | None:
    """Return a cell's point for a name of `SPEEDUPS`, at the common value if need be; None if it has no such number."""
    line = look.line
    is_common = name in line.common_speedups
    mean = (line.common_speedups if is_common else line.speedups).get(name)
    if mean is None:
        return None
    values = [mean.value, *look.cell.values((COMMON if is_common else SPEEDUPS)[name])]
    marks = "*" if is_common or ((line.reached or line.lost) and name in COMMON) else ""
    if name != "statistical_efficiency" and any(
        run.is_disturbed or run.has_disturbed_baseline for run in look.cell.runs
    ):
        marks += "!"
    return _Point(mean.value, min(values), max(values), marks)


def _across(found: Sequence[Look]) -> tuple[Axis, list[float], Callable[[Look], float]]:
    """Return the axis of workers, its ends, and a function that gives a cell's place on it.

    If no pair has several numbers of workers, the points would lie on top of each other, so they stand side by side.
    """
    counts = sorted({look.cell.num_workers for look in found})
    workers = {look.pair: look.cell.num_workers for look in found}
    pairs = [*workers]
    has_lines = any(look.cell.num_workers != workers[look.pair] for look in found)
    has_room = len(pairs) <= NAMED and max(map(len, pairs)) <= NAME
    if has_lines or (len(counts) > 1 and not has_room):
        return workers_axis(found), [counts[0], counts[-1]], lambda look: look.cell.num_workers
    ends = [-0.5, len(pairs) - 0.5]
    limits = ends[0], ends[1]
    if has_room:
        names = pairs if len(counts) == 1 else [f"{pair}, {count}" for pair, count in workers.items()]
        title = counted(counts[0]) if len(counts) == 1 else "algorithm, workers"
        x = Axis(title, ticks=dict(enumerate(names)), limits=limits, slanted=len(pairs) > 3)
    else:
        x = Axis("workers", ticks={sum(ends) / 2: f"{counts[0]}"}, limits=limits)

    def place(look: Look) -> float:
        has_twin = len({each.cell.kind for each in found if each.pair == look.pair}) > 1
        return pairs.index(look.pair) + has_twin * (-APART if look.cell.kind == "real" else APART)

    return x, ends, place


def _line(group: Sequence[Look], found: Sequence[Look], name: str, place: Callable[[Look], float]) -> Line:
    first = group[0]
    values, low, high, marks = zip(*filter(None, (_point(look, name) for look in group)), strict=True)
    style = first.style | {"labels": marks if any(marks) else (), "group": legend_group(first, found), "width": 1.5}
    style["hover"] = [f"{look.name}: {value:.3g}{mark}" for look, value, mark in zip(group, values, marks, strict=True)]
    if low != high:
        style |= {"low": low, "high": high, "bars": True}
    return Line([place(look) for look in group], values, first.series, first.tint, **style)
