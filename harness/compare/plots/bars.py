"""Draws horizontal bars from plain numbers: means with their values, stacked parts, and lanes of a timeline."""

import math
import statistics
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import plotly.graph_objects as go

from harness.compare.plots.style import (
    CHARACTER,
    COLOURS,
    GREY,
    HEIGHT,
    INK,
    RED,
    TEMPLATE,
    Axis,
    legend_height,
    text,
    titled,
)

THICKNESS = 0.7  # a bar's thickness, as a fraction of its row; 1 would leave no gap
BAR_PIXELS = 26  # the least height of a bar with its gap that keeps names apart
MIN_HEIGHT = 240  # the least height in pixels, however few the bars
ROOM = 1.25  # the axis of paired bars is this many times as long as the longest, for the labels
ONE_LINE = 20  # the number of characters of a name that fit into one line


def bars(
    values: Mapping[str, Sequence[float]],
    x: Axis,
    title: str = "",
    colours: Sequence[str] = COLOURS,
    labels: Mapping[str, str] | None = None,
    marks: Mapping[str, float] | None = None,
) -> go.Figure:
    """Return a figure with a bar for the mean of each name's values, and a dot for every value.

    Args:
        values: the values of each name, from top to bottom.
        x: the axis of values.
        title: the figure's title.
        colours: one colour per bar; the list is repeated if it is shorter.
        labels: the text at the end of each bar; by default the bar's mean.
        marks: the values at which a red line crosses the bars, such as the predictions of a formula.
    """
    rows = {name: row for row, name in enumerate(values)}
    means = {name: statistics.fmean(own) for name, own in values.items()}
    labels = labels or {name: f"{mean:.0f}" if mean >= 10 else f"{mean:.2g}" for name, mean in means.items()}
    dots = [(value, rows[name]) for name, own in values.items() if len(own) > 1 for value in own]
    colour = {"color": [colours[row % len(colours)] for row in rows.values()]}
    hover = [f"{name}: {_hover_text(own)}" for name, own in values.items()]
    traces = [_bar(means.values(), rows.values(), hover, marker=colour), _marks(dots, {"color": INK, "size": 4})]
    if marks:
        across = {"symbol": "line-ns", "size": 22, "line": {"width": 2, "color": RED}}
        traces.append(_marks([(value, rows[name]) for name, value in marks.items()], across))
    ends = {name: max(*own, means[name], (marks or {}).get(name, 0)) for name, own in values.items()}
    return _figure(traces, ends, labels, x, title)


class Bar(NamedTuple):
    """A bar of `paired`: its name, its clock, its length with the ends of its error bar, and the text behind it."""

    name: str
    kind: str
    value: float
    low: float
    high: float
    colour: str
    label: str


def paired(drawn: Sequence[Bar], x: Axis, title: str = "", baseline: float | None = None) -> go.Figure:
    """Return a bar chart in which the real and the simulated bar of a name stand together.

    Beside real bars, simulated ones are hatched.

    Args:
        baseline: the value at which a line crosses all bars.
    """
    rows = {name: row for row, name in enumerate(dict.fromkeys(bar.name for bar in drawn))}
    kinds = sorted({bar.kind for bar in drawn})
    width = THICKNESS / len(kinds)
    traces = []
    notes = []
    for number, kind in enumerate(kinds):
        own = [bar for bar in drawn if bar.kind == kind]
        places = [rows[bar.name] + width * (number - (len(kinds) - 1) / 2) for bar in own]
        pattern = {"shape": "/" if kind != kinds[0] else "", "bgcolor": "white", "size": 6, "solidity": 0.7}
        style: dict[str, Any] = {"width": width, "legendgroup": kind, "name": kind}
        if any(bar.low < bar.high for bar in own):
            reach = {"array": [bar.high - bar.value for bar in own], "arrayminus": [bar.value - bar.low for bar in own]}
            style["error_x"] = reach | {"color": INK, "thickness": 1, "width": 2}
        marker = {"color": [bar.colour for bar in own], "pattern": pattern}
        hover = [f"{bar.name}, {kind}: {bar.label}" for bar in own]
        traces.append(_bar([bar.value for bar in own], places, hover, marker=marker, **style))
        key = {"marker": {"color": GREY, "pattern": pattern}, "name": kind, "legendgroup": kind, "showlegend": True}
        traces.append(_bar([0], [0], [""], **key))
        notes += [{"x": bar.high, "y": place, "text": text(bar.label)} for bar, place in zip(own, places, strict=True)]
    if baseline is not None:
        across = {"type": "scatter", "mode": "lines", "x": [baseline] * 2, "y": [-0.5, len(rows) - 0.5]}
        style = {"name": "baseline", "legendgroup": "baseline", "showlegend": True, "line": {"color": INK, "width": 1}}
        traces.append(across | style)
    longest = max(baseline or 0, *(bar.high for bar in drawn))
    figure = _figure(traces, dict.fromkeys(rows, 0.0), {}, replace(x, limits=(0, ROOM * longest)), title, "overlay")
    behind = {"showarrow": False, "xanchor": "left", "xshift": 4}
    height = max(figure.layout.height, HEIGHT, 100 + BAR_PIXELS * len(drawn))
    return figure.update_layout(annotations=[behind | each for each in notes], height=height)


def stacked(
    values: Mapping[str, Mapping[str, float]],
    x: Axis,
    title: str = "",
    colours: Sequence[str] = COLOURS,
    labels: Mapping[str, str] | None = None,
) -> go.Figure:
    """Return a figure with a bar for each name, made of its parts: `values[name][part]`, the first on the left.

    `labels` are the texts at the ends of the bars.
    """
    parts = list(dict.fromkeys(part for own in values.values() for part in own))
    traces = [
        _bar(
            [own.get(part, 0) for own in values.values()],
            range(len(values)),
            [f"{name}, {part}: {own.get(part, 0):.3g}" for name, own in values.items()],
            name=text(part),
            marker={"color": colour},
            showlegend=True,
        )
        for part, colour in zip(parts, colours, strict=False)
    ]
    return _figure(traces, {name: sum(own.values()) for name, own in values.items()}, labels or {}, x, title)


def lanes(
    slices: Mapping[str, Sequence[tuple[str, float, float]]], x: Axis, title: str = "", colours: Sequence[str] = COLOURS
) -> go.Figure:
    """Return a timeline: `slices[kind]` are the lane, begin and end of each activity of this kind."""
    names = list(dict.fromkeys(lane for own in slices.values() for lane, _, _ in own))
    traces = [
        _bar(
            [end - begin for _, begin, end in own],
            [names.index(lane) for lane, _, _ in own],
            [f"{lane}, {kind}: {end - begin:.3g}" for lane, begin, end in own],
            base=[begin for _, begin, _ in own],
            name=text(kind),
            marker={"color": colour},
            showlegend=True,
        )
        for (kind, own), colour in zip(slices.items(), colours, strict=False)
    ]
    return _figure(traces, dict.fromkeys(names, 0.0), {}, x, title, barmode="overlay")


def _bar(lengths: Iterable[float], rows: Iterable[float], hover: Sequence[str], **settings: Any) -> dict[str, Any]:
    common = {"type": "bar", "orientation": "h", "width": THICKNESS, "showlegend": False, "hoverinfo": "text"}
    return common | {"x": list(lengths), "y": list(rows), "hovertext": [text(each) for each in hover]} | settings


def _hover_text(values: Sequence[float]) -> str:
    """Return the text that a reader sees when pointing at a bar."""
    several = f"{len(values)} values from {min(values):.3g} to {max(values):.3g}, mean "
    return (several if len(values) > 1 else "") + f"{statistics.fmean(values):.3g}"


def _marks(places: Sequence[tuple[float, int]], marker: dict[str, Any]) -> dict[str, Any]:
    x = [value for value, _ in places]
    y = [row for _, row in places]
    common = {"type": "scatter", "mode": "markers", "showlegend": False, "hoverinfo": "skip"}
    return common | {"x": x, "y": y, "marker": marker}


def _figure(
    traces: Sequence[Any],
    ends: Mapping[str, float],
    labels: Mapping[str, str],
    x: Axis,
    title: str,
    barmode: str = "stack",
) -> go.Figure:
    """Return a bar chart with names on the left, the first on top, and labels at the ends of the bars."""
    names = [_wrapped(name) for name in ends]
    rows = {"tickvals": list(range(len(ends))), "ticktext": [text(name) for name in names], "tickfont": {"color": INK}}
    rows |= {"range": [len(ends) - 0.5, -0.5], "showgrid": False, "ticks": "", "ticklabelstandoff": 5}
    layout: dict[str, Any] = {"template": TEMPLATE, "barmode": barmode, **titled(title)}
    layout |= {"xaxis": x.settings(list(ends.values())) | {"rangemode": "nonnegative"}, "yaxis": rows}
    longest = max((len(line) for name in names for line in name.split("\n")), default=0)
    layout["margin"] |= {"l": 14 + CHARACTER * longest}
    if labels:
        layout["margin"]["r"] = 10 + CHARACTER * max(map(len, labels.values()))
        behind = {"showarrow": False, "xanchor": "left", "xshift": 6}
        # Plotly hides a label that exceeds the limit even by a rounding error.
        last = math.inf if x.limits[1] is None else x.limits[1]
        layout["annotations"] = [
            behind | {"x": x.place(min(end, last)), "y": row, "text": text(labels[name])}
            for row, (name, end) in enumerate(ends.items())
            if name in labels
        ]
    pitch = BAR_PIXELS + 12 * max((name.count("\n") for name in names), default=0)
    in_legend = [trace["name"] for trace in traces if "name" in trace]
    room = legend_height(in_legend, margins=sum(layout["margin"].values()))
    layout["height"] = max(MIN_HEIGHT, 100 + pitch * len(ends)) + room
    return go.Figure(traces, layout)


def _wrapped(name: str) -> str:
    """Wrap a long name into several lines, since a phone has little room next to the bars.

    >>> _wrapped("ddp(optimizer=adam,bucket_bytes=1000), 8 workers, simulated").splitlines()
    ['ddp(optimizer=adam,', 'bucket_bytes=1000),', '8 workers, simulated']
    """
    if len(name) <= ONE_LINE:
        return name
    first, _, rest = name.partition(", ")
    lines = textwrap.wrap(first.replace(",", ", "), ONE_LINE, break_long_words=False, break_on_hyphens=False)
    return "\n".join([*lines[:-1], f"{lines[-1]},", rest] if rest else lines)
