"""Draws lines, dots and bands from plain numbers, for curves, scaling plots, distributions and scatter plots."""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any, Literal

import numpy as np
import plotly.graph_objects as go

from harness.compare.plots.placing import Canvas, Point
from harness.compare.plots.style import (
    BLUE,
    CHARACTER,
    FONT_SIZE,
    GREY,
    HEIGHT,
    SLANTED,
    TEMPLATE,
    PlotAxis,
    faded,
    legend_height,
    text,
    titled,
    wrap_name,
)

Numbers = Sequence[float] | np.ndarray
Plan = dict[str, Any]  # a figure's "data" and "layout", as in Plotly's JSON
Stroke = Literal["solid", "dash", "dot", "dashdot", ""]
SYMBOLS = {"filled": "circle", "hollow": "circle-open", "ring": "circle-open", "cross": "x-thin-open"}
NO_POINT = (None,)  # the coordinates of a line without points; the legend would omit an empty one
CROWDED = 8  # a figure with more curves than these is taller, so that they lie further apart
SPARSE = 6  # the most marks on a line whose marks only tell it from others
SHAPES = {"": "linear", "after": "hv", "middle": "hvh"}  # Plotly's name for each value of `Line.steps`


@dataclass(frozen=True)
class Line:
    """A series of points.

    Args:
        x, y: the points, in the order in which they are joined.
        name: plain text for the legend or for a label at the last point; a line without a name gets neither.
        colour: a colour such as those in `style.COLOURS`.
        stroke: how points are joined; "" draws no line. Simulated lines are dashed beside real ones.
        marks: the mark at each point; "ring" goes around a mark of another line.
        steps: values stay until the next point ("after"), or change midway between two ("middle").
        low, high: the edges of a band, such as the interval over seeds.
        band_x: the x values of the band's edges, if they differ from `x`.
        width: the line's width in pixels.
        labels: a short plain text for each point, which stands above it or wherever else there is room.
        hover: a plain text for each point, instead of its numbers.
        group: lines of the same group share the legend entry of the first one.
        shown: whether the line is visible at first; a click on its name shows a hidden line.
        symbol: Plotly's name for the shape of filled and hollow marks, such as "square".
        sparse: whether only a few points get their mark, as on a curve.
        bars: whether `low` and `high` are drawn as a bar at each point, instead of a band.
        is_guide: whether the name stands at the last point and not in the legend, where all guides would look alike.
        label_size: the font size of the labels.
        are_labels_optional: whether a label is left out if there is no room for it.
        is_ideal: whether the line is a bound that `facets.share_axis` ignores, so that it may leave the plot.
    """

    x: Numbers
    y: Numbers
    name: str = ""
    colour: str = BLUE
    stroke: Stroke = "solid"
    marks: Literal["filled", "hollow", "ring", "cross", ""] = ""
    steps: Literal["after", "middle", ""] = ""
    low: Numbers = ()
    high: Numbers = ()
    band_x: Sequence[Numbers] = ()
    width: float = 2
    labels: Sequence[str] = ()
    hover: Sequence[str] = ()
    group: str = ""
    shown: bool = True
    symbol: str = "circle"
    sparse: bool = False
    bars: bool = False
    is_guide: bool = False
    label_size: float = FONT_SIZE - 2
    are_labels_optional: bool = False
    is_ideal: bool = False

    @property
    def has_error_bars(self) -> bool:
        """Whether a point has an error bar of some length."""
        return self.bars and any(map(is_spread, self.low, self.high, strict=True))

    @property
    def has_band(self) -> bool:
        """Whether the line has a band of some area."""
        return not self.bars and len(self.low) > 1 and any(map(is_spread, self.low, self.high, strict=True))


def draw_ideal(x: Numbers, y: Numbers) -> Line:
    """Return the line "ideal", which does not stretch an axis."""
    return Line(x, y, "ideal", GREY, "dot", width=1, is_ideal=True)


def is_spread(low: float, high: float) -> bool:
    """Return whether the ends of a range differ by more than the rounding errors of a mean."""
    return not math.isclose(low, high, rel_tol=1e-9)


def plan_error_bars(values: Numbers, low: Numbers, high: Numbers, colour: str) -> dict[str, Any]:
    """Return Plotly's `error_x` or `error_y` for bars that reach from `low` to `high`."""
    lengths = {"array": _round_values(np.subtract(high, values)), "arrayminus": _round_values(np.subtract(values, low))}
    return lengths | {"color": colour, "thickness": 1, "width": 2}


def lines(
    drawn: Sequence[Line],
    x: PlotAxis,
    y: PlotAxis,
    title: str = "",
    names: Literal["legend", "ends"] = "legend",
    keys: Sequence[Line] = (),
    remarks: Sequence[str] = (),
) -> go.Figure:
    """Return a figure of lines, named in a legend or at their right ends.

    A logarithmic x axis cannot show points at 0, so such lines begin at their next point.

    Args:
        keys: lines without points, which only appear in the legend. A key stands for the lines of its group.
        remarks: texts at the end of the legend, such as what a mark means.
    """
    return go.Figure(plan_lines(drawn, x, y, title, names, keys, remarks))


def plan_lines(
    drawn: Sequence[Line],
    x: PlotAxis,
    y: PlotAxis,
    title: str,
    names: str = "legend",
    keys: Sequence[Line] = (),
    remarks: Sequence[str] = (),
) -> Plan:
    """Return the figure of `lines` as dictionaries, which take far less time to make than Plotly's objects."""
    if x.log:
        drawn = [_clip_to_positive_x(line) for line in drawn if max(line.x, default=0) > 0]
    top = y.limits[1] or math.inf
    drawn = [line for line in drawn if not (line.is_ideal and min(line.y) > top)]  # the legend names only what is seen
    is_crowded = sum(line.sparse for line in drawn) > CROWDED
    layout: dict[str, Any] = {"template": TEMPLATE, "height": HEIGHT * (1.5 if is_crowded else 1), **titled(title)}
    x_values: list[float] = []
    y_values: list[float] = []
    for line in drawn:
        x_values.extend(line.x)
        y_values.extend(line.y)
        if line.bars:
            y_values += [*line.low, *line.high]
    sides: list[list[str]] = [[] for _ in drawn]
    if any(line.labels for line in drawn):
        sides = _place_labels(drawn, Canvas(x, y, x_values, y_values))
    traces = []
    named_groups = set()
    lines_with_sides: list[tuple[Line, list[str]]] = [(key, []) for key in keys]
    lines_with_sides += zip(drawn, sides, strict=True)
    for number, (line, label_sides) in enumerate(lines_with_sides):
        group = line.group or f"{number}"
        traces += _plan_traces(line, group, label_sides, in_legend=names == "legend" and group not in named_groups)
        if line.name:
            named_groups.add(group)
    traces += map(plan_remark, remarks)
    layout["xaxis"] = x.settings(x_values)
    layout["yaxis"] = y.settings(y_values)
    layout["height"] += SLANTED * x.slanted
    if names == "ends":
        named_lines = [line for line in drawn if line.name]
        layout["annotations"] = _label_line_ends(named_lines, x, y)
        layout["margin"] |= {"r": 16 + CHARACTER * max((len(line.name) for line in named_lines), default=0)}
    else:
        layout["height"] += legend_height([trace["name"] for trace in traces if trace["showlegend"]])
    return {"data": traces, "layout": layout}


def plan_remark(remark: str) -> dict[str, Any]:
    """Return a trace that only adds a text to the legend. It is a white line without points."""
    (trace,) = _plan_traces(Line((), (), remark, "#FFFFFF"), remark, (), in_legend=True)
    return trace


def note(figure: go.Figure, x: float, y: float, words: str, colour: str = GREY, anchor: str = "left") -> None:
    """Write plain text beside a point of the figure's only panel, on linear and logarithmic axes."""
    axes = figure.layout.xaxis, figure.layout.yaxis
    x, y = (PlotAxis(log=axis.type == "log").place(value) for axis, value in zip(axes, (x, y), strict=True))
    figure.add_annotation(x=x, y=y, text=text(words), font_color=colour, showarrow=False, xanchor=anchor, align=anchor)


def agreement(
    points: Sequence[Line], x: PlotAxis, y: PlotAxis, title: str = "", within: float = 0.1, remarks: Sequence[str] = ()
) -> go.Figure:
    """Return a scatter plot with the diagonal y = x, and a band of `within` around the diagonal."""
    values = [value for line in points for value in (*line.x, *line.y)]
    ends = [min(values) / 1.25, max(values) * 1.25]
    low = [(1 - within) * end for end in ends]
    high = [(1 + within) * end for end in ends]
    equal = Line(ends, ends, f"equal, ±{within:.0%}", GREY, "dot", low=low, high=high, width=1, is_guide=True)
    return lines([equal, *points], x, y, title, remarks=remarks)


def _clip_to_positive_x(line: Line) -> Line:
    """Return a line without its points at x <= 0. Plotly would join them to the next one by a horizontal line."""
    low_x, high_x = line.band_x or (line.x, line.x)
    if min([*line.x, *low_x, *high_x], default=1) > 0:
        return line

    def keep(values: Any, places: Numbers) -> list:
        return [value for value, place in zip(values, places, strict=False) if place > 0]

    clipped = replace(line, x=keep(line.x, line.x), y=keep(line.y, line.x))
    clipped = replace(clipped, labels=keep(line.labels, line.x), hover=keep(line.hover, line.x))
    clipped = replace(clipped, low=keep(line.low, low_x), high=keep(line.high, high_x))
    clipped = replace(clipped, band_x=(keep(low_x, low_x), keep(high_x, high_x)))
    return replace(clipped, marks=line.marks or "filled") if len(clipped.x) == 1 else clipped


def _add_lines_to_canvas(drawn: Sequence[Line], canvas: Canvas) -> None:
    """Mark the pixels that labels should avoid as taken: strokes, marks, the names of guides, and error bars."""
    for line in drawn:
        points = list(zip(line.x, line.y, strict=True))
        if line.stroke:
            canvas.add_stroke(_list_corners(points) if line.steps == "after" else points)
        if line.marks:
            for point in points:
                canvas.add_mark(point)
        if line.is_guide:
            canvas.add_label(points[-1], line.name, FONT_SIZE, _choose_guide_side(line))
        if line.has_error_bars:
            for place, low, high in zip(line.x, line.low, line.high, strict=True):
                canvas.add_stroke([(place, low), (place, high)])
                canvas.add_mark((place, low))
                canvas.add_mark((place, high))


def _place_labels(drawn: Sequence[Line], canvas: Canvas) -> list[list[str]]:
    """Return the side of its point on which each label of each line stands; "" for a label that is not shown."""
    _add_lines_to_canvas(drawn, canvas)
    sides: list[list[str]] = [[] for _ in drawn]
    for number, line in sorted(enumerate(drawn), key=lambda pair: pair[1].are_labels_optional):
        for x, y, label in zip(line.x, line.y, line.labels, strict=False):
            side = canvas.find_side((x, y), label, line.label_size, line.are_labels_optional) if label else ""
            if side:
                canvas.add_label((x, y), label, line.label_size, side)
            sides[number].append(side)
    return sides


def _choose_guide_side(guide: Line) -> str:
    """Return the side of its last point on which a guide's name stands, which is above the guide."""
    return "top left" if guide.x[-1] > guide.x[0] else "top right"


def _list_corners(points: Sequence[Point]) -> list[Point]:
    """Return the corners of steps on which each value stays until the next point."""
    corners = list(points[:1])
    for (_, before), (x, y) in pairwise(points):
        corners += [(x, before), (x, y)]
    return corners


def _plan_traces(line: Line, group: str, sides: Sequence[str], in_legend: bool) -> list[dict[str, Any]]:
    """Return Plotly's traces for a line: the two edges of its band, if it has one, and then the line itself."""
    common: dict[str, Any] = {"type": "scatter", "legendgroup": group, "visible": True if line.shown else "legendonly"}
    common |= {"name": text(wrap_name(line.name)), "x": _round_values(line.x) or NO_POINT}
    has_text = bool(line.labels) or line.is_guide
    parts = {"lines": line.stroke, "markers": line.marks or has_text, "text": has_text}
    mode = "+".join(name for name, used in parts.items() if used)
    stroke = {"color": line.colour, "width": line.width, "shape": SHAPES[line.steps], "dash": line.stroke or "solid"}
    main = common | {"y": _round_values(line.y) or NO_POINT, "mode": mode, "line": stroke}
    main["showlegend"] = in_legend and bool(line.name)
    if line.marks:
        main["marker"] = _plan_marker(line)
    elif has_text:
        main["marker"] = {"size": 7, "opacity": 0}  # Plotly keeps a label away from a mark, but not from a line
    if line.labels:
        main["text"] = [text(label) if side else "" for label, side in zip(line.labels, sides, strict=False)]
        main["textposition"] = [side or "top center" for side in sides]
        main |= {"textfont": {"color": line.colour, "size": line.label_size}, "cliponaxis": False}
    if line.is_guide:
        main |= {"text": [""] * (len(line.x) - 1) + [text(line.name)], "showlegend": False}
        main |= {"textposition": _choose_guide_side(line), "textfont": {"color": line.colour}, "cliponaxis": False}
    if line.hover:
        main |= {"hovertext": list(map(text, line.hover)), "hoverinfo": "text"}
    elif not line.name:
        main["hoverinfo"] = "skip"
    if line.has_error_bars:
        return [main | {"error_y": plan_error_bars(line.y, line.low, line.high, line.colour)}]
    if line.bars or not len(line.low):
        return [main]
    # A band consists of two invisible lines, and the upper one is filled down to the lower one.
    edge = common | {"mode": "lines", "line": {"width": 0, "shape": SHAPES[line.steps]}, "showlegend": False}
    edge |= {"hoverinfo": "skip"}
    filled = {"fill": "tonexty", "fillcolor": faded(line.colour)}
    low_x, high_x = map(_round_values, line.band_x or (line.x, line.x))
    low = edge | {"x": low_x, "y": _round_values(line.low)}
    return [low, edge | filled | {"x": high_x, "y": _round_values(line.high)}, main]


def _plan_marker(line: Line) -> dict[str, Any]:
    marker: dict[str, Any] = {"color": line.colour, "size": 14, "symbol": SYMBOLS[line.marks]}
    if line.marks != "ring":
        marker["symbol"] = marker["symbol"].replace("circle", line.symbol)
        marker["size"] = 7 if line.symbol in ("circle", "square") else 8.5  # these have larger areas
    if line.marks != "filled":
        marker["line"] = {"width": 1.6}
    if line.sparse:
        marker["maxdisplayed"] = SPARSE
    return marker


def _round_values(values: Numbers) -> list[float]:
    """Round numbers to five digits, which looks the same in a figure and makes files smaller."""
    return [float(f"{value:.5g}") for value in values]


def _label_line_ends(named_lines: Sequence[Line], x: PlotAxis, y: PlotAxis) -> list[dict[str, Any]]:
    """Return each line's name as an annotation beside its last point, moved up or down if two would overlap."""
    places = [y.place(value) for line in named_lines for value in line.y]
    low, high = y.limits
    lowest = min(places, default=0) if low is None else y.place(low)
    highest = max(places, default=1) if high is None else y.place(high)
    pixels_per_unit = 0.7 * HEIGHT / ((highest - lowest) or 1)  # on an axis a little longer than its data
    ascending = sorted(named_lines, key=lambda line: y.place(line.y[-1]))
    exact_pixels = [pixels_per_unit * y.place(line.y[-1]) for line in ascending]
    direction = -1 if y.reverse else 1
    notes = []
    for line, place, moved in zip(ascending, exact_pixels, apart(exact_pixels, 1.25 * FONT_SIZE), strict=True):
        position = {"x": x.place(line.x[-1]), "y": y.place(line.y[-1]), "yshift": (moved - place) * direction}
        label = {"text": text(line.name), "font": {"color": line.colour}}
        notes.append(position | label | {"showarrow": False, "xanchor": "left", "xshift": 6})
    return notes


def apart(places: Sequence[float], gap: float) -> list[float]:
    """Move ascending positions so that they are at least `gap` apart, by as little as possible (least squares).

    >>> apart([0, 1, 9], gap=2)
    [-0.5, 1.5, 9.0]
    """
    clusters: list[tuple[float, int]] = []  # the mean and size of each cluster of touching labels, without the gaps
    for number, place in enumerate(places):
        mean = place - gap * number
        size = 1
        while clusters and clusters[-1][0] > mean:
            previous_mean, previous_size = clusters.pop()
            mean = (mean * size + previous_mean * previous_size) / (size + previous_size)
            size += previous_size
        clusters.append((mean, size))
    moved = [mean for mean, size in clusters for _ in range(size)]
    return [float(place + gap * number) for number, place in enumerate(moved)]
