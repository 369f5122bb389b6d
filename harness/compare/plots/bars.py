"""Draws horizontal bars from plain numbers: means with their values, stacked parts, and lanes of a timeline."""

import math
import statistics
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import plotly.graph_objects as go

from harness.compare.plots.lines import is_spread, plan_error_bars, plan_remark
from harness.compare.plots.style import (
    CHARACTER,
    COLOURS,
    GREY,
    HEIGHT,
    INK,
    RED,
    TEMPLATE,
    PlotAxis,
    legend_height,
    text,
    titled,
)

THICKNESS = 0.7  # a bar's thickness, as a fraction of its row; 1 would leave no gap
BAR_PIXELS = 26  # the least height of a bar with its gap that keeps names apart
MIN_HEIGHT = 240  # the least height in pixels, however few the bars
ROOM = 1.08  # the axis of paired bars is this many times as long as the longest, so that nothing comes near the labels
ONE_LINE = 20  # the number of characters of a name that fit into one line
LONGEST_LINE = 30  # a longer line would leave a panel no room for its bars, so even a word is broken


def bars(
    values: Mapping[str, Sequence[float]],
    x: PlotAxis,
    title: str = "",
    colours: Sequence[str] = COLOURS,
    labels: Mapping[str, str] | None = None,
    marks: Mapping[str, float] | None = None,
) -> go.Figure:
    """Return a figure with a bar for the mean of each name's values, and a dot for every value.

    Args:
        values: the values of each name, from top to bottom.
        x: the axis of values.
        colours: one colour per bar; the list is repeated if it is shorter.
        labels: the text at the end of each bar; by default the bar's mean.
        marks: the values at which a red line crosses the bars, such as the predictions of a formula.
    """
    marks = marks or {}
    rows = {}
    means = {}
    ends = {}
    bar_colours = []
    hover = []
    dots = []
    for row, (name, bar_values) in enumerate(values.items()):
        rows[name] = row
        means[name] = statistics.fmean(bar_values)
        ends[name] = max(*bar_values, means[name], marks.get(name, 0))
        bar_colours.append(colours[row % len(colours)])
        hover.append(f"{name}: {_describe_values(bar_values)}")
        if len(bar_values) > 1:
            dots += [(value, row) for value in bar_values]
    traces = [
        _draw_bars(means.values(), rows.values(), hover, marker={"color": bar_colours}),
        _draw_marks(dots, {"color": INK, "size": 4}),
    ]
    if marks:
        red_line = {"symbol": "line-ns", "size": 22, "line": {"width": 2, "color": RED}}
        traces.append(_draw_marks([(value, rows[name]) for name, value in marks.items()], red_line))
    if not labels:
        labels = {name: _format_mean(mean) for name, mean in means.items()}
    return _build_figure(traces, ends, labels, x, title)


class Bar(NamedTuple):
    """A bar of `draw_paired_bars`: its name, its clock, its length with the ends of its error bar, and its label."""

    name: str
    kind: str  # "real" or "simulated"
    value: float
    low: float
    high: float
    colour: str
    label: str


def draw_paired_bars(
    drawn: Sequence[Bar],
    x: PlotAxis,
    title: str = "",
    baseline: float | None = None,
    is_beside_real: bool = False,
    baseline_name: str = "baseline",
    remarks: Sequence[str] = (),
) -> go.Figure:
    """Return a bar chart in which the real and the simulated bar of a name stand together.

    Beside real bars, simulated ones are hatched. The labels stand in a column to the right of the plot, where no line
    can cross them.

    Args:
        baseline: the value at which a line crosses all bars.
        is_beside_real: whether other panels have real bars, from which simulated ones must be told apart.
        remarks: texts at the end of the legend, such as what a mark means.
    """
    rows: dict[str, int] = {}
    bars_by_kind: dict[str, list[Bar]] = {}
    for bar in drawn:
        rows.setdefault(bar.name, len(rows))
        bars_by_kind.setdefault(bar.kind, []).append(bar)
    kinds = sorted(bars_by_kind)
    width = THICKNESS / len(kinds)
    longest = max(baseline or 0, *(bar.high for bar in drawn))
    end = ROOM * longest or 1  # the axis needs a length even if all bars are 0
    label_style = {"showarrow": False, "xanchor": "left", "xshift": 8, "x": end}
    traces: list[dict[str, Any]] = []
    notes = []
    for number, kind in enumerate(kinds):
        offset = width * (number - (len(kinds) - 1) / 2)
        places = []
        for bar in bars_by_kind[kind]:
            place = rows[bar.name] + offset
            places.append(place)
            notes.append(label_style | {"y": place, "text": text(bar.label)})
        is_hatched = kind != "real" and (is_beside_real or "real" in kinds)
        traces.extend(_draw_bars_of_clock(bars_by_kind[kind], places, width, is_hatched))
    if baseline is not None:
        across = {"type": "scatter", "mode": "lines", "x": [baseline] * 2, "y": [-0.5, len(rows) - 0.5]}
        style = {
            "name": baseline_name,
            "legendgroup": "baseline",
            "showlegend": True,
            "line": {"color": INK, "width": 1},
        }
        traces.append(across | style)
    traces += map(plan_remark, remarks)
    figure = _build_figure(traces, dict.fromkeys(rows, 0.0), {}, replace(x, limits=(0, end)), title, barmode="overlay")
    height = max(figure.layout.height, HEIGHT, 100 + BAR_PIXELS * len(rows) * len(kinds))
    right = 16 + CHARACTER * max(len(bar.label) for bar in drawn)
    return figure.update_layout(annotations=notes, height=height, margin_r=right)


def _draw_bars_of_clock(
    drawn: Sequence[Bar], places: Sequence[float], width: float, is_hatched: bool
) -> list[dict[str, Any]]:
    """Return the trace with the bars of one clock, and an empty grey bar that stands for them in the legend."""
    kind = drawn[0].kind
    lengths = [bar.value for bar in drawn]
    low = [bar.low for bar in drawn]
    high = [bar.high for bar in drawn]
    colours = [bar.colour for bar in drawn]
    hover = [f"{bar.name}, {kind}: {bar.label}" for bar in drawn]
    pattern = {"shape": "/" if is_hatched else "", "bgcolor": "white", "size": 6, "solidity": 0.7}
    style: dict[str, Any] = {"width": width, "legendgroup": kind, "name": kind}
    if any(map(is_spread, low, high, strict=True)):
        style["error_x"] = plan_error_bars(lengths, low, high, INK)
    trace = _draw_bars(lengths, places, hover, marker={"color": colours, "pattern": pattern}, **style)
    key = {"marker": {"color": GREY, "pattern": pattern}, "name": kind, "legendgroup": kind, "showlegend": True}
    return [trace, _draw_bars([0], [0], [""], **key)]


def stacked(
    values: Mapping[str, Mapping[str, float]],
    x: PlotAxis,
    title: str = "",
    colours: Sequence[str] = COLOURS,
    labels: Mapping[str, str] | None = None,
) -> go.Figure:
    """Return a figure with a bar for each name, made of its parts: `values[name][part]`, the first on the left.

    `labels` are the texts at the ends of the bars.
    """
    parts: dict[str, None] = {}
    ends = {}
    for name, length_by_part in values.items():
        parts |= dict.fromkeys(length_by_part)
        ends[name] = sum(length_by_part.values())
    traces = []
    for part, colour in zip(parts, colours, strict=False):
        lengths = []
        hover = []
        for name, length_by_part in values.items():
            length = length_by_part.get(part, 0)
            lengths.append(length)
            hover.append(f"{name}, {part}: {length:.3g}")
        style = {"name": text(part), "marker": {"color": colour}, "showlegend": True}
        traces.append(_draw_bars(lengths, range(len(values)), hover, **style))
    return _build_figure(traces, ends, labels or {}, x, title)


def lanes(
    slices: Mapping[str, Sequence[tuple[str, float, float]]],
    x: PlotAxis,
    title: str = "",
    colours: Sequence[str] = COLOURS,
) -> go.Figure:
    """Return a timeline: `slices[kind]` are the lane, begin and end of each activity of this kind."""
    row_by_lane: dict[str, int] = {}
    for activities in slices.values():
        for lane, _, _ in activities:
            row_by_lane.setdefault(lane, len(row_by_lane))
    traces = []
    for (kind, activities), colour in zip(slices.items(), colours, strict=False):
        begins = []
        lengths = []
        rows = []
        hover = []
        for lane, begin, end in activities:
            begins.append(begin)
            lengths.append(end - begin)
            rows.append(row_by_lane[lane])
            hover.append(f"{lane}, {kind}: {end - begin:.3g}")
        style = {"base": begins, "name": text(kind), "marker": {"color": colour}, "showlegend": True}
        traces.append(_draw_bars(lengths, rows, hover, **style))
    return _build_figure(traces, dict.fromkeys(row_by_lane, 0.0), {}, x, title, barmode="overlay")


def _draw_bars(
    lengths: Iterable[float], rows: Iterable[float], hover: Sequence[str], **settings: Any
) -> dict[str, Any]:
    common = {"type": "bar", "orientation": "h", "width": THICKNESS, "showlegend": False, "hoverinfo": "text"}
    return common | {"x": list(lengths), "y": list(rows), "hovertext": [text(label) for label in hover]} | settings


def _format_mean(mean: float) -> str:
    return f"{mean:.0f}" if mean >= 10 else f"{mean:.2g}"


def _describe_values(values: Sequence[float]) -> str:
    """Return the text that a reader sees when pointing at a bar."""
    mean = f"{statistics.fmean(values):.3g}"
    if len(values) > 1:
        return f"{len(values)} values from {min(values):.3g} to {max(values):.3g}, mean {mean}"
    return mean


def _draw_marks(places: Sequence[tuple[float, int]], marker: dict[str, Any]) -> dict[str, Any]:
    x = [value for value, _ in places]
    y = [row for _, row in places]
    common = {"type": "scatter", "mode": "markers", "showlegend": False, "hoverinfo": "skip"}
    return common | {"x": x, "y": y, "marker": marker}


def _build_figure(
    traces: Sequence[Any],
    ends: Mapping[str, float],
    labels: Mapping[str, str],
    x: PlotAxis,
    title: str,
    barmode: str = "stack",
) -> go.Figure:
    """Return a bar chart with the keys of `ends` as names on the left, the first on top, and labels at those ends."""
    names = []
    longest_line = 0
    most_breaks = 0
    for name in ends:
        wrapped = _wrap_name(name)
        names.append(text(wrapped))
        most_breaks = max(most_breaks, wrapped.count("\n"))
        for line in wrapped.split("\n"):
            longest_line = max(longest_line, len(line))
    y_axis = {"tickvals": list(range(len(ends))), "ticktext": names, "tickfont": {"color": INK}}
    y_axis |= {"range": [len(ends) - 0.5, -0.5], "showgrid": False, "ticks": "", "ticklabelstandoff": 5}
    layout: dict[str, Any] = {"template": TEMPLATE, "barmode": barmode, **titled(title)}
    layout |= {"xaxis": x.settings(list(ends.values())) | {"rangemode": "nonnegative"}, "yaxis": y_axis}
    layout["margin"] |= {"l": 14 + CHARACTER * longest_line}
    if labels:
        layout["margin"]["r"] = 10 + CHARACTER * max(map(len, labels.values()))
        layout["annotations"] = _place_labels(ends, labels, x)
    pitch = BAR_PIXELS + 12 * most_breaks  # the pixels from one bar to the next
    in_legend = [trace["name"] for trace in traces if "name" in trace]
    room = legend_height(in_legend, margins=sum(layout["margin"].values()))
    layout["height"] = max(MIN_HEIGHT, 100 + pitch * len(ends)) + room
    return go.Figure(traces, layout)


def _place_labels(ends: Mapping[str, float], labels: Mapping[str, str], x: PlotAxis) -> list[dict[str, Any]]:
    """Return the annotations that put each label behind the end of its bar."""
    # Plotly hides a label that exceeds the limit even by a rounding error.
    limit = math.inf if x.limits[1] is None else x.limits[1]
    label_style: dict[str, Any] = {"showarrow": False, "xanchor": "left", "xshift": 6}
    label_style["bgcolor"] = "white"  # it hides the lines of the grid
    annotations = []
    for row, (name, end) in enumerate(ends.items()):
        if name in labels:
            annotations.append(label_style | {"x": x.place(min(end, limit)), "y": row, "text": text(labels[name])})
    return annotations


def _wrap_name(name: str) -> str:
    """Wrap a long name into several lines, since a phone has little room next to the bars.

    >>> _wrap_name("ddp(optimizer=adam,bucket_bytes=1000), 8 workers, simulated").splitlines()
    ['ddp(optimizer=adam,', 'bucket_bytes=1000),', '8 workers, simulated']
    """
    if len(name) <= ONE_LINE:
        return name
    first, _, rest = name.partition(", ")
    lines = textwrap.wrap(first.replace(",", ", "), ONE_LINE, break_long_words=False, break_on_hyphens=False)
    if rest:
        lines[-1] += ","
        lines.append(rest)
    short_lines = []
    for line in lines:
        if len(line) > LONGEST_LINE:
            short_lines += textwrap.wrap(line.replace("(", " (", 1), LONGEST_LINE)
        else:
            short_lines.append(line)
    return "\n".join(short_lines)
