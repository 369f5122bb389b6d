"""Figures side by side or in two columns, as one figure for a paper."""

import math
import re
from typing import Any

import plotly.graph_objects as go

from harness.compare.plots.style import CHARACTER, FONT_SIZE, SLANTED, TEMPLATE, WIDTH

MARGIN = TEMPLATE["layout"]["margin"]
TITLE = {"xref": "paper", "yref": "paper", "xanchor": "left", "yanchor": "bottom", "y": 1, "yshift": 8}
PLOT, ABOVE, BELOW = 220, 34, 50  # the heights in pixels of a plot, its title and its axis


def side_by_side(*figures: go.Figure) -> go.Figure:
    """Return one figure whose panels are these figures, from left to right, each as wide as a paper's column."""
    traces: list[dict[str, Any]] = []
    layout: dict[str, Any] = {"template": TEMPLATE, "annotations": [], "width": WIDTH * len(figures)}
    highest = max((figure.layout.margin.t or MARGIN["t"]) for figure in figures)
    layout |= {"margin": {"l": 0, "r": 0, "t": highest}, "height": max(figure.layout.height for figure in figures)}
    for number, figure in enumerate(figures, start=1):
        suffix = "" if number == 1 else f"{number}"
        own = figure.to_plotly_json()
        margin = MARGIN | own["layout"].get("margin", {})
        begin = (number - 1 + margin["l"] / WIDTH) / len(figures)
        end = (number - margin["r"] / WIDTH) / len(figures)
        axes = {"xaxis": f"x{suffix}", "yaxis": f"y{suffix}"}
        for place, trace in enumerate(own["data"]):
            group = f"{number} {trace.get('legendgroup', place)}"
            traces.append(trace | axes | {"legend": f"legend{suffix}", "legendgroup": group})
        layout[f"xaxis{suffix}"] = own["layout"]["xaxis"] | {"domain": [begin, end], "anchor": f"y{suffix}"}
        layout[f"yaxis{suffix}"] = own["layout"]["yaxis"] | {"anchor": f"x{suffix}", "automargin": False}
        layout[f"legend{suffix}"] = TEMPLATE["layout"]["legend"] | {"x": begin, "xref": "paper"}
        refs = {"xref": f"x{suffix}", "yref": f"y{suffix}"}
        layout["annotations"] += [note | refs for note in own["layout"].get("annotations", ())]
        title = {"text": own["layout"]["title"]["text"], "font": TEMPLATE["layout"]["title"]["font"], "x": begin}
        layout["annotations"].append(TITLE | title | {"showarrow": False})
        layout["barmode"] = own["layout"].get("barmode", layout.get("barmode"))
    return go.Figure(traces, layout)


def in_two_columns(*figures: go.Figure) -> go.Figure:
    """Return one figure with these figures of `lines` or `paired` as panels, two in a row, above one legend for all.

    Up to three figures make one row, which leaves no gap. Legend entries with the same name become one, and a click on
    it toggles the lines of all panels.
    """
    per_row = len(figures) if len(figures) <= 3 else 2
    parts = [figure.to_plotly_json() for figure in figures]
    traces = _share_legend([part["data"] for part in parts])
    names = [trace["name"] for trace in traces if trace["showlegend"]]
    columns = max(1, int(per_row * WIDTH // (48 + CHARACTER * max(map(len, names), default=0))))
    rows = [parts[first : first + per_row] for first in range(0, len(parts), per_row)]
    heights = [
        ABOVE + PLOT + BELOW + SLANTED * any("tickangle" in part["layout"]["xaxis"] for part in row) for row in rows
    ]
    legend = 1.6 * FONT_SIZE * (math.ceil(len(names) / columns) + 0.7)
    height = sum(heights) + legend
    layout: dict[str, Any] = {"template": TEMPLATE, "width": per_row * WIDTH, "height": height, "annotations": []}
    layout["margin"] = {"l": 0, "r": 0, "t": 0, "b": 0}
    layout["legend"] = {"xref": "paper", "yref": "paper", "y": legend / height, "yanchor": "top", "maxheight": legend}
    for number, part in enumerate(parts):
        row, column = divmod(number, per_row)
        suffix = _suffix(number)
        own = part["layout"]
        left = (MARGIN | own.get("margin", {}))["l"] + 10  # the names of bars need more room than numbers
        across = [(column + left / WIDTH) / per_row, (column + 1 - MARGIN["r"] / WIDTH) / per_row]
        top = 1 - (sum(heights[:row]) + ABOVE) / height
        fixed = {"automargin": False}
        layout[f"xaxis{suffix}"] = own["xaxis"] | fixed | {"domain": across, "anchor": f"y{suffix}"}
        layout[f"yaxis{suffix}"] = own["yaxis"] | fixed | {"domain": [top - PLOT / height, top], "anchor": f"x{suffix}"}
        refs = {"xref": f"x{suffix}", "yref": f"y{suffix}"}
        layout["annotations"] += [note | refs for note in own.get("annotations", ())]
        layout["barmode"] = own.get("barmode", layout.get("barmode"))
        title = {"text": own["title"]["text"], "font": TEMPLATE["layout"]["title"]["font"], "showarrow": False}
        layout["annotations"].append(TITLE | title | {"x": across[0], "y": top, "yshift": 4})
    return go.Figure(traces, layout)


def _share_legend(panels: list[list[dict[str, Any]]]) -> list[dict[str, Any]]:
    """Return the traces of all panels on their axes, with each name once in the legend."""
    traces: list[dict[str, Any]] = []
    listed: set[str] = set()
    for number, own in enumerate(panels):
        entries = {trace["legendgroup"]: trace["name"] for trace in own if trace["showlegend"]}
        short = {group: re.sub(r", \d+ workers?$", "", name) for group, name in entries.items()}
        if len({*short.values()}) == len(short):  # each algorithm has one line, which an earlier panel may have named
            entries |= {group: name for group, name in short.items() if name in listed}
        axes = {"xaxis": f"x{_suffix(number)}", "yaxis": f"y{_suffix(number)}"}
        for trace in own:
            name = entries.get(trace["legendgroup"], "")
            traces.append(
                trace | axes | {"legendgroup": name, "showlegend": trace["showlegend"] and name not in listed}
            )
        listed |= {*entries.values()}
    return traces


def _suffix(number: int) -> str:
    """Return what Plotly appends to the names of the axes of a panel, which is counted from 0."""
    return f"{number + 1}" if number else ""
