"""Figures side by side or in a grid, as one figure for a paper."""

import math
import re
import textwrap
from collections.abc import Sequence
from html import unescape
from itertools import pairwise
from typing import Any

import plotly.graph_objects as go

from harness.compare.plots.lines import Plan
from harness.compare.plots.style import CHARACTER, FONT_SIZE, SLANTED, TEMPLATE, WIDTH, text

MARGIN = TEMPLATE["layout"]["margin"]
TITLE = {"xref": "paper", "yref": "paper", "xanchor": "left", "yanchor": "bottom", "y": 1, "yshift": 8}
PLOT = 220  # the height in pixels of a plot
ABOVE = 34  # the height in pixels of its title
BELOW = 50  # the height in pixels of its x axis
FACET_WIDTH = 320  # the width in pixels of a facet, three of which fill the width of a paper's page
LINE = 1.6 * FONT_SIZE  # the height in pixels of a line of text


def side_by_side(*figures: go.Figure) -> go.Figure:
    """Return one figure whose panels are these figures, from left to right, each as wide as a paper's column."""
    traces: list[dict[str, Any]] = []
    layout: dict[str, Any] = {"template": TEMPLATE, "annotations": [], "width": WIDTH * len(figures)}
    highest = max((figure.layout.margin.t or MARGIN["t"]) for figure in figures)
    layout |= {"margin": {"l": 0, "r": 0, "t": highest}, "height": max(figure.layout.height for figure in figures)}
    for number, figure in enumerate(figures, start=1):
        suffix = "" if number == 1 else f"{number}"
        panel = figure.to_plotly_json()
        margin = MARGIN | panel["layout"].get("margin", {})
        begin = (number - 1 + margin["l"] / WIDTH) / len(figures)
        end = (number - margin["r"] / WIDTH) / len(figures)
        axes = {"xaxis": f"x{suffix}", "yaxis": f"y{suffix}"}
        for place, trace in enumerate(panel["data"]):
            group = f"{number} {trace.get('legendgroup', place)}"
            traces.append(trace | axes | {"legend": f"legend{suffix}", "legendgroup": group})
        layout[f"xaxis{suffix}"] = panel["layout"]["xaxis"] | {"domain": [begin, end], "anchor": f"y{suffix}"}
        layout[f"yaxis{suffix}"] = panel["layout"]["yaxis"] | {"anchor": f"x{suffix}", "automargin": False}
        layout[f"legend{suffix}"] = TEMPLATE["layout"]["legend"] | {"x": begin, "xref": "paper"}
        refs = {"xref": f"x{suffix}", "yref": f"y{suffix}"}
        layout["annotations"] += [note | refs for note in panel["layout"].get("annotations", ())]
        title = {"text": panel["layout"]["title"]["text"], "font": TEMPLATE["layout"]["title"]["font"], "x": begin}
        layout["annotations"].append(TITLE | title | {"showarrow": False})
        layout["barmode"] = panel["layout"].get("barmode", layout.get("barmode"))
    return go.Figure(traces, layout)


def join_in_two_columns(*figures: go.Figure) -> go.Figure:
    """Return one figure with these figures of `lines` or `paired` as panels, two in a row, above one legend for all.

    Up to three figures make one row, which leaves no gap. Legend entries with the same name become one, and a click on
    it toggles the lines of all panels.
    """
    per_row = len(figures) if len(figures) <= 3 else 2
    return go.Figure(_lay_out_grid([figure.to_plotly_json() for figure in figures], per_row, WIDTH))


def join_facets(panels: Sequence[Plan], title: str) -> go.Figure:
    """Return figures that show the same under different conditions as narrow panels, below one title."""
    if "barmode" in panels[0]["layout"]:  # the names of bars need room
        plan = _lay_out_grid(panels, min(len(panels), 2), WIDTH)
    elif len(panels) == 1:
        plan = _lay_out_grid(panels, 1, WIDTH)
    else:
        plan = _lay_out_grid(panels, 2 if len(panels) in (2, 4) else 3, FACET_WIDTH)
    layout = plan["layout"]
    layout["title"] = {"text": text(title)}
    layout["margin"]["t"] = ABOVE
    layout["height"] += ABOVE
    return go.Figure(plan, _validate=False)  # checking hundreds of traces would take most of a report's time


def has_panels(figure: go.Figure) -> bool:
    """Return whether a figure consists of several panels."""
    return "xaxis2" in figure.layout


def can_share_legend(first: go.Figure, second: go.Figure) -> bool:
    """Return whether two figures call the lines of each algorithm by the same names.

    Otherwise one legend would list an algorithm twice, as "local_sgd" and "local_sgd(period=4)" with the same colour.
    """
    traces = _share_legend([first.to_plotly_json()["data"], second.to_plotly_json()["data"]])
    names_by_algorithm: dict[str, dict[str, set[str]]] = {}  # the entries of an algorithm, by the axis of their panel
    for trace in traces:
        algorithm = re.split("[(,]", trace["legendgroup"])[0]
        names = names_by_algorithm.setdefault(algorithm, {"x": set(), "x2": set()})
        names[trace["xaxis"]].add(trace["legendgroup"])
    return all(names["x"] <= names["x2"] or names["x2"] <= names["x"] for names in names_by_algorithm.values())


def _lay_out_grid(panels: Sequence[Plan], per_row: int, width: float) -> Plan:
    """Return figures as panels of this width, row by row, above one legend."""
    traces = _share_legend([panel["data"] for panel in panels])
    titles = [_wrap_title(panel["layout"]["title"]["text"], width) for panel in panels]
    above = ABOVE + LINE * max(title.count("<br>") for title in titles)
    has_slanted_ticks = any("tickangle" in panel["layout"]["xaxis"] for panel in panels)
    below = BELOW + SLANTED if has_slanted_ticks else BELOW
    plot_height = max(_measure_plot(panel["layout"]) for panel in panels)
    legend_height = _measure_legend([trace["name"] for trace in traces if trace["showlegend"]], per_row * width)
    row_height = above + plot_height + below
    height = row_height * math.ceil(len(panels) / per_row) + legend_height
    layout: dict[str, Any] = {"template": TEMPLATE, "width": per_row * width, "height": height, "annotations": []}
    layout["margin"] = {"l": 0, "r": 0, "t": 0, "b": 0}
    legend_top = legend_height / height
    layout["legend"] = {"xref": "paper", "yref": "paper", "y": legend_top, "yanchor": "top", "maxheight": legend_height}
    fixed = {"automargin": False}
    for number, panel in enumerate(panels):
        row, column = divmod(number, per_row)
        suffix = _name_axis_suffix(number)
        panel_layout = panel["layout"]
        margin = MARGIN | panel_layout.get("margin", {})
        left = margin["l"] + 10  # the names of bars need more room than numbers
        x_domain = [(column + left / width) / per_row, (column + 1 - margin["r"] / width) / per_row]
        top = 1 - (row * row_height + above) / height
        layout[f"xaxis{suffix}"] = panel_layout["xaxis"] | fixed | {"domain": x_domain, "anchor": f"y{suffix}"}
        y_domain = [top - plot_height / height, top]
        layout[f"yaxis{suffix}"] = panel_layout["yaxis"] | fixed | {"domain": y_domain, "anchor": f"x{suffix}"}
        references = {"xref": f"x{suffix}", "yref": f"y{suffix}"}
        layout["annotations"] += [note | references for note in panel_layout.get("annotations", ())]
        if "barmode" in panel_layout:
            layout["barmode"] = panel_layout["barmode"]
        title = {"text": titles[number], "font": TEMPLATE["layout"]["title"]["font"], "align": "left"}
        begin = (column + (MARGIN["l"] + 10) / width) / per_row
        layout["annotations"].append(TITLE | title | {"x": begin, "y": top, "yshift": 4, "showarrow": False})
    return {"data": traces, "layout": layout}


def _wrap_title(title: str, width: float) -> str:
    plain = unescape(title.replace("<br>", " "))
    return text("\n".join(textwrap.wrap(plain, int((width - MARGIN["l"]) / (1.1 * CHARACTER)))))


def _measure_plot(layout: dict[str, Any]) -> float:
    """Return the height in pixels that a panel's plot needs. Neither the names nor the labels of bars may overlap."""
    if "barmode" not in layout:
        return PLOT
    names = layout["yaxis"].get("ticktext", ())
    lines = max((name.count("<br>") + 1 for name in names), default=0)
    pitch = lines * 1.3 * FONT_SIZE + 8  # the distance in pixels between two names
    rows = sorted({note["y"] for note in layout.get("annotations", ())})  # the places of the bars' labels
    for above, below in pairwise(rows):
        pitch = max(pitch, 1.2 * FONT_SIZE / (below - above))
    return max(PLOT, len(names) * pitch)


def _measure_legend(names: Sequence[str], width: float) -> float:
    """Return the height in pixels of a legend whose entries stand in columns of equal width."""
    lines = [name.split("<br>") for name in names]
    widest = max((len(line) for name in lines for line in name), default=0)
    columns = max(1, int(width // (48 + CHARACTER * widest)))
    return LINE * (math.ceil(len(names) / columns) * max(map(len, lines), default=1) + 0.7)


def _share_legend(panels: list[list[dict[str, Any]]]) -> list[dict[str, Any]]:
    """Return the traces of all panels on their axes, with each name once in the legend."""
    traces: list[dict[str, Any]] = []
    in_legend: set[str] = set()
    for number, panel in enumerate(panels):
        name_by_group = {trace["legendgroup"]: trace["name"] for trace in panel if trace["showlegend"]}
        short_names = {group: re.sub(r", \d+ workers?$", "", name) for group, name in name_by_group.items()}
        # If each algorithm has only one line, it shares the entry that an earlier panel has without the workers.
        if len(set(short_names.values())) == len(short_names):
            name_by_group |= {group: name for group, name in short_names.items() if name in in_legend}
        axes = {"xaxis": f"x{_name_axis_suffix(number)}", "yaxis": f"y{_name_axis_suffix(number)}"}
        for trace in panel:
            name = name_by_group.get(trace["legendgroup"], "")
            is_new_entry = trace["showlegend"] and name not in in_legend
            traces.append(trace | axes | {"legendgroup": name, "showlegend": is_new_entry})
        in_legend |= set(name_by_group.values())
    return traces


def _name_axis_suffix(number: int) -> str:
    """Return what Plotly appends to the names of the axes of a panel, which is counted from 0."""
    return f"{number + 1}" if number else ""
